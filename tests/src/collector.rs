//! An in-process OTLP/gRPC trace collector on loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

use crate::clock::Deadline;

/// Spans are exported every second, so after this long they count as lost.
const ARRIVES_WITHIN: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An exported span.
#[derive(Clone, Debug, PartialEq)]
pub struct Span {
    /// `service.name` and `service.instance.id`.
    pub of: (String, String),
    /// The trace id in hexadecimal.
    pub trace: String,
    /// The span id in hexadecimal.
    pub id: String,
    /// The parent's span id; empty for a root span.
    pub parent: String,
    /// Its name.
    pub name: String,
    /// Its attributes, as texts.
    pub attributes: Vec<(String, String)>,
    /// Its duration.
    pub took_ns: u64,
}

impl Span {
    /// An attribute's text.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|(key, _)| key == name).map(|(_, value)| &**value)
    }
}

/// Stores every span that it receives. Clones share the storage.
#[derive(Clone, Debug)]
pub struct Collector {
    addr: SocketAddr,
    spans: Arc<Mutex<Vec<Span>>>,
}

impl Collector {
    /// Listens until the test's runtime stops.
    ///
    /// # Panics
    /// If no port is free.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let addr = listener.local_addr().expect("it is bound");
        let collector = Self { addr, spans: Arc::default() };
        let server = TraceServiceServer::new(collector.clone());
        let serve = tonic::transport::Server::builder()
            .add_service(server)
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(serve);
        collector
    }

    /// A `traces` configuration section that exports to this collector, with the sampling ratio `sample`.
    #[must_use]
    pub fn config(&self, sample: &str) -> String {
        format!("traces: {{ endpoint: 'http://{}', sample: {sample} }}\n", self.addr)
    }

    /// Its URL.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.addr)
    }

    /// The spans received so far.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        self.spans.lock().clone()
    }

    /// Waits until a trace's spans satisfy `wanted`, and returns them.
    ///
    /// # Panics
    /// On timeout.
    pub async fn trace(&self, trace: &str, wanted: impl Fn(&[Span]) -> bool) -> Vec<Span> {
        let deadline = Deadline::after(ARRIVES_WITHIN);
        loop {
            let spans: Vec<Span> = self.spans().into_iter().filter(|span| span.trace == trace).collect();
            if wanted(&spans) {
                return spans;
            }
            assert!(
                !deadline.passed(),
                "the trace {trace} is still incomplete: {spans:#?}\namong {:#?}",
                self.spans()
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        for process_spans in request.into_inner().resource_spans {
            let resource =
                process_spans.resource.map(|resource| string_pairs(resource.attributes)).unwrap_or_default();
            let named = |name: &str| {
                let found = resource.iter().find(|(key, _)| key == name);
                found.map(|(_, value)| value.clone()).unwrap_or_default()
            };
            let of = (named("service.name"), named("service.instance.id"));
            let spans = process_spans.scope_spans.into_iter().flat_map(|scope| scope.spans);
            self.spans.lock().extend(spans.map(|span| Span {
                of: of.clone(),
                trace: hex(&span.trace_id),
                id: hex(&span.span_id),
                parent: hex(&span.parent_span_id),
                name: span.name,
                took_ns: span.end_time_unix_nano.saturating_sub(span.start_time_unix_nano),
                attributes: string_pairs(span.attributes),
            }));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

fn string_pairs(attributes: Vec<KeyValue>) -> Vec<(String, String)> {
    let text = |value: Option<Value>| match value {
        Some(Value::StringValue(text)) => text,
        other => other.map(|value| format!("{value:?}")).unwrap_or_default(),
    };
    attributes.into_iter().map(|one| (one.key, text(one.value.and_then(|value| value.value)))).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
