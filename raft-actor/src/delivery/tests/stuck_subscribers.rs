//! The warning about a cursor whose subscriber makes no progress.

use super::*;
use crate::monitoring::HealthWarning;
use crate::{Delivered, Subscribe, Subscription};

/// Never finishes the event with this index.
struct HangsAt(u64);

impl Actor for HangsAt {
    type Context = Context<Self>;
}

impl Handler<Delivered> for HangsAt {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) -> Self::Result {
        if event.index.0 == self.0 {
            Box::pin(std::future::pending())
        } else {
            Box::pin(std::future::ready(()))
        }
    }
}

/// Lets `Delivery` check its subscribers this many times, with `interval` between two checks. Returns the cursor and the
/// entry in the warning.
#[derive(Message)]
#[rtype(result = "Option<(String, u64)>")]
struct Check {
    count: u32,
    interval: Duration,
}

impl Handler<Check> for Delivery {
    type Result = Option<(String, u64)>;

    fn handle(&mut self, check: Check, _: &mut Context<Self>) -> Self::Result {
        let now = Instant::now();
        for number in 0..=check.count {
            self.update_stall_warning(now + check.interval * number);
        }

        match MEMORY.with(|memory| memory.warnings()).as_slice() {
            [] => None,
            [HealthWarning::SubscriberStuck { cursor, index, .. }] => {
                Some((cursor.to_string(), index.0))
            }
            other => panic!("{other:?}"),
        }
    }
}

async fn warning_after(delivery: &Addr<Delivery>, seconds: u32) -> Option<(String, u64)> {
    let check = Check {
        count: seconds,
        interval: Duration::from_secs(1),
    };
    delivery.send(check).await.unwrap()
}

/// Subscribes an actor that hangs at the entry `index`, and waits until it has reached that entry.
async fn subscribe(delivery: &Addr<Delivery>, index: u64) -> Subscription {
    let actor = HangsAt(index).start().recipient::<Delivered>();
    let subscribe = Subscribe::from_cursor("printer", actor);
    let subscription = delivery.send(subscribe).await.unwrap().unwrap();

    // The cursor stays one event behind.
    let handled = LogIndex(index - 2);
    subscription.ending.wait_until_handled(handled).await;
    subscription
}

fn with_twenty_entries() -> Addr<Delivery> {
    let delivery = start_delivery();
    delivery.do_send(apply_message([commit_of_range(1, 1, 20)]));
    delivery
}

#[actix::test]
async fn a_handler_that_hangs_causes_a_warning_until_the_subscription_is_cancelled() {
    let delivery = with_twenty_entries();
    let subscription = subscribe(&delivery, 5).await;
    assert_eq!(warning_after(&delivery, 10).await, None);
    assert_eq!(
        warning_after(&delivery, 20).await,
        Some(("printer".to_owned(), 5))
    );

    subscription.cancel();
    subscription.ended().await;

    // Only the periodic check of `Delivery` can end the warning here.
    let has_no_warning = async || MEMORY.with(|memory| memory.warnings()).is_empty();
    wait_until("the end of the warning", has_no_warning).await;
    assert_eq!(warning_after(&delivery, 30).await, None);
}

/// Lets a subscriber hang at the entry 5 for 15 s, and its successor at `next_hang` for as long. Returns the warning.
async fn warning_after_two_subscribers(next_hang: u64) -> Option<(String, u64)> {
    let delivery = with_twenty_entries();
    let subscription = subscribe(&delivery, 5).await;
    assert_eq!(warning_after(&delivery, 15).await, None);
    subscription.cancel();
    subscription.ended().await;

    subscribe(&delivery, next_hang).await;
    warning_after(&delivery, 15).await
}

#[actix::test]
async fn a_new_subscription_that_makes_no_progress_does_not_reset_the_time() {
    let warning = warning_after_two_subscribers(5).await;
    assert_eq!(warning, Some(("printer".to_owned(), 5)));
}

#[actix::test]
async fn progress_resets_the_time() {
    assert_eq!(warning_after_two_subscribers(9).await, None);
}

#[actix::test]
async fn progress_within_a_batch_resets_the_time() {
    let delivery = with_twenty_entries();
    let subscription = subscribe(&delivery, 5).await;
    assert_eq!(warning_after(&delivery, 15).await, None);

    // A stream reports each event that it hands out.
    subscription.ending.set_received(LogIndex(7));
    assert_eq!(warning_after(&delivery, 15).await, None);
    assert_eq!(
        warning_after(&delivery, 15).await,
        Some(("printer".to_owned(), 7))
    );
}

#[actix::test]
async fn an_idle_log_causes_no_warning() {
    let delivery = with_twenty_entries();
    subscribe(&delivery, 22).await;
    assert_eq!(warning_after(&delivery, 60).await, None);
}

#[actix::test]
async fn an_event_that_a_later_subscriber_has_handled_causes_no_warning() {
    let delivery = with_twenty_entries();
    let subscription = subscribe(&delivery, 5).await;
    subscription.cancel();
    subscription.ended().await;

    subscribe(&delivery, 22).await;
    assert_eq!(warning_after(&delivery, 60).await, None);
}

#[actix::test]
async fn a_pause_of_the_process_does_not_count() {
    let delivery = with_twenty_entries();
    subscribe(&delivery, 5).await;
    let pause = Check {
        count: 2,
        interval: Duration::from_hours(1),
    };
    assert_eq!(delivery.send(pause).await.unwrap(), None);
}
