//! Which wake-ups reach the runtime.

use std::pin::pin;
use std::sync::atomic::AtomicUsize;

use super::*;

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Wakes {
    fn poll<F: Future>(self: &Arc<Self>, future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(&Arc::clone(self).into()))
    }

    fn count(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

#[test]
fn a_future_that_wakes_itself_yields_only_at_the_bound() {
    for (mut self_wakes, expected) in [(POLLS_MAX - 1, (Poll::Ready(()), 0)), (POLLS_MAX, (Poll::Pending, 1))]
    {
        let future = pin!(poll_fn(|cx| {
            let Some(left) = self_wakes.checked_sub(1) else { return Poll::Ready(()) };
            self_wakes = left;
            cx.waker().wake_by_ref();
            Poll::Pending
        }));
        let wakes = Arc::<Wakes>::default();
        assert_eq!((wakes.poll(pin!(repolling(future))), wakes.count()), expected);
    }
}

#[test]
fn a_wake_up_between_polls_reaches_the_task_that_polled_last() {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let receiver = pin!(receiver);
    let mut future = pin!(repolling(receiver));
    let (first, last) = (Arc::<Wakes>::default(), Arc::<Wakes>::default());
    assert!(first.poll(future.as_mut()).is_pending() && last.poll(future.as_mut()).is_pending());
    sender.send(7).unwrap();
    assert_eq!((first.count(), last.count()), (0, 1));
    assert_eq!(last.poll(future), Poll::Ready(Ok(7)));
}

#[tokio::test]
async fn an_explicit_yield_lets_other_tasks_run() {
    let yielding = tokio::spawn(async {
        let other = tokio::spawn(async {});
        repolling(pin!(tokio::task::yield_now())).await;
        other.is_finished()
    });
    assert!(yielding.await.unwrap());
}
