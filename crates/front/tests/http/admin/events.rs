//! The event list and the event stream.

use http_body_util::BodyExt;
use leasehold_front::events::{Event, EventKind};
use leasehold_model::WallTime;
use tower::ServiceExt;

use super::*;

/// Starts with events 11 and 12.
pub(super) struct EventLog {
    events: Mutex<Vec<Event>>,
    news: Mutex<Option<watch::Sender<u64>>>,
}

impl Default for EventLog {
    fn default() -> Self {
        let events = Mutex::new(vec![event(11), event(12)]);
        Self { events, news: Mutex::new(Some(watch::Sender::new(12))) }
    }
}

impl EventLog {
    pub(super) fn after(&self, after: u64, limit: u32) -> EventsStatus {
        let events = self.events.lock().unwrap();
        let page = events.iter().filter(|event| event.seq > after).take(usize::try_from(limit).unwrap());
        EventsStatus { events: page.cloned().collect(), oldest: 11, newest: events.last().unwrap().seq }
    }

    pub(super) fn news(&self) -> watch::Receiver<u64> {
        self.news.lock().unwrap().as_ref().unwrap().subscribe()
    }

    pub(super) fn add(&self, seq: u64) {
        self.events.lock().unwrap().push(event(seq));
        self.news.lock().unwrap().as_ref().unwrap().send_replace(seq);
    }

    pub(super) fn close(&self) {
        self.news.lock().unwrap().take();
    }
}

fn event(seq: u64) -> Event {
    Event {
        seq,
        at: WallTime(1_500_000_000),
        kind: EventKind::LeaderChanged,
        node: Some("b".into()),
        shard: Some(3),
        took: Some(Nanos(411_000_001)),
        text: "shard 3 is led by b after a".into(),
    }
}

fn shape(seq: u64) -> serde_json::Value {
    json!({
        "seq": seq, "at_unix_ms": 1500, "kind": "leader_changed", "severity": "info", "node": "b", "shard": 3,
        "took_ms": 412, "text": "shard 3 is led by b after a",
    })
}

#[tokio::test]
async fn events_have_the_documented_format() {
    let body = get("/v1/events").await.json();
    assert_eq!(body, json!({ "events": [shape(11), shape(12)], "oldest": 11, "newest": 12 }));
    for (path, expected) in [
        ("/v1/events?after=11", json!([shape(12)])),
        ("/v1/events?after=12", json!([])),
        ("/v1/events?after=0&limit=1", json!([shape(11)])),
    ] {
        assert_eq!(get(path).await.json()["events"], expected, "{path}");
    }
    for (path, field) in [
        ("/v1/events?limit=0", "limit"),
        ("/v1/events?after=x", "query"),
        ("/v1/events/stream?limit=1", "query"),
    ] {
        get(path).await.is_problem(400, field);
    }
}

/// Opens an event stream.
pub(super) async fn open(router: &Router, path: &str, last_event_id: Option<&str>) -> Body {
    let mut request = Request::get(path);
    if let Some(id) = last_event_id {
        request = request.header("last-event-id", id);
    }
    let response = router.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    response.into_body()
}

/// The next message of a stream; `None` when it has ended.
pub(super) async fn message(stream: &mut Body) -> Option<String> {
    let frame = stream.frame().await?.unwrap().into_data().unwrap();
    Some(String::from_utf8(frame.to_vec()).unwrap())
}

/// The id of a message that must be an event.
async fn next_id(stream: &mut Body) -> u64 {
    let text = message(stream).await.expect("the stream goes on");
    let line = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    assert_eq!(line("event:"), Some("event"), "{text}");
    let id = line("id:").unwrap().parse().unwrap();
    assert_eq!(serde_json::from_str::<serde_json::Value>(line("data:").unwrap()).unwrap(), shape(id));
    id
}

#[tokio::test]
async fn a_stream_resumes_after_the_last_event_and_ends_with_the_process() {
    let (admin, router) = routes(Ok(RulesVersion(4)));
    let mut from_now = open(&router, "/v1/events/stream", None).await;
    let mut after = open(&router, "/v1/events/stream?after=11", None).await;
    let mut again = open(&router, "/v1/events/stream?after=0", Some("12")).await;
    assert_eq!(next_id(&mut after).await, 12);
    admin.event_log.add(13);
    for stream in [&mut from_now, &mut after, &mut again] {
        assert_eq!(next_id(stream).await, 13);
    }
    admin.event_log.close();
    for stream in [&mut from_now, &mut after, &mut again] {
        assert_eq!(message(stream).await, None);
    }
}

#[tokio::test]
async fn open_streams_are_limited_and_closing_one_frees_its_permit() {
    let (_admin, router) = routes(Ok(RulesVersion(4)));
    let mut open = Vec::new();
    for _ in 0..32 {
        open.push(self::open(&router, "/v1/events/stream", None).await);
    }
    ask(&router, Method::GET, "/v1/events/stream", "").await.is_problem(503, "");
    open.pop();
    let _opened = self::open(&router, "/v1/events/stream", None).await;
}
