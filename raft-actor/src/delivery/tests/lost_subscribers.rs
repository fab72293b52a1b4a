//! The warning about a cursor whose subscriber has failed.

use super::*;
use crate::monitoring::HealthWarning;
use crate::{Delivered, ForgetCursor, Position, Subscribe, Subscription, UpdateBatch};

/// Panics at the event with this index.
struct PanicsAt(u64);

impl Actor for PanicsAt {
    type Context = Context<Self>;
}

impl Handler<Delivered> for PanicsAt {
    type Result = ();

    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) {
        if event.index.0 == self.0 {
            std::panic::resume_unwind(Box::new(()));
        }
    }
}

impl Handler<StopNodeActors> for PanicsAt {
    type Result = ();

    fn handle(&mut self, _: StopNodeActors, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

/// Returns the index in the warning that `Delivery` would have after this many further seconds.
#[derive(Message)]
#[rtype(result = "Option<u64>")]
struct WarningAfter(u64);

impl Handler<WarningAfter> for Delivery {
    type Result = Option<u64>;

    fn handle(
        &mut self,
        WarningAfter(seconds): WarningAfter,
        _: &mut Context<Self>,
    ) -> Option<u64> {
        let now = Instant::now();
        self.update_cursor_warning(now);
        self.update_cursor_warning(now + Duration::from_secs(seconds));

        match MEMORY.with(|memory| memory.warnings()).as_slice() {
            [] => None,
            [HealthWarning::SubscriberGone { index, cursor }] if cursor.as_str() == "printer" => {
                Some(index.0)
            }
            other => panic!("{other:?}"),
        }
    }
}

async fn warning_after(delivery: &Addr<Delivery>, seconds: u64) -> Option<u64> {
    delivery.send(WarningAfter(seconds)).await.unwrap()
}

async fn subscribe(delivery: &Addr<Delivery>, actor: &Addr<PanicsAt>) -> Subscription {
    let subscribe = Subscribe::from_cursor("printer", actor.clone().recipient::<Delivered>());
    delivery.send(subscribe).await.unwrap().unwrap()
}

/// Returns a `Delivery` whose subscriber has panicked at the entry 2 of 20.
async fn after_panic() -> (Addr<Delivery>, Subscription) {
    let delivery = start_delivery();
    let subscription = subscribe(&delivery, &PanicsAt(2).start()).await;
    delivery.do_send(apply_message([commit_of_range(1, 1, 20)]));
    subscription.ended().await;
    (delivery, subscription)
}

#[actix::test]
async fn a_panic_causes_a_warning_after_30_s_until_there_is_a_new_subscriber() {
    let (delivery, _) = after_panic().await;
    assert_eq!(warning_after(&delivery, 0).await, None);
    assert_eq!(warning_after(&delivery, 30).await, Some(2));

    subscribe(&delivery, &PanicsAt(0).start()).await;
    assert_eq!(warning_after(&delivery, 30).await, None);
}

#[actix::test]
async fn forgetting_the_cursor_ends_the_warning() {
    let (delivery, _) = after_panic().await;
    assert_eq!(warning_after(&delivery, 30).await, Some(2));

    let forget = ForgetCursor("printer".into());
    delivery.send(forget).await.unwrap().unwrap();
    assert_eq!(warning_after(&delivery, 30).await, None);
}

#[actix::test]
async fn a_cancelled_subscription_causes_no_warning() {
    let (delivery, subscription) = after_panic().await;
    subscription.cancel();
    assert_eq!(warning_after(&delivery, 30).await, None);

    let subscription = subscribe(&delivery, &PanicsAt(0).start()).await;
    subscription.cancel();
    subscription.ended().await;
    delivery.do_send(apply_message([commit_of_range(1, 21, 22)]));
    assert_eq!(warning_after(&delivery, 30).await, None);
}

#[actix::test]
async fn an_actor_that_has_stopped_causes_a_warning_only_when_an_event_waits() {
    let delivery = start_delivery();
    let actor = PanicsAt(0).start();
    let subscription = subscribe(&delivery, &actor).await;
    actor.do_send(StopNodeActors);
    subscription.ended().await;

    let empty = Entry::new(Term(1), LogIndex(1), EntryKind::Noop, Bytes::new());
    delivery.do_send(apply_message([Commit {
        through: LogIndex(1),
        entries: [empty].into(),
    }]));
    assert_eq!(warning_after(&delivery, 30).await, None);

    delivery.do_send(apply_message([commit_of_range(1, 2, 5)]));
    assert_eq!(warning_after(&delivery, 30).await, Some(2));
}

/// Can decode the commands of [`commit_of_range`]. Otherwise, the node would doubt its state, and deliver nothing.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct RefusesAll;

impl crate::SimpleStateMachine for RefusesAll {
    type Command = u8;
    type Response = ();

    fn check(&self, _: EntryContext, _: &u8) -> Result<(), ApplyError> {
        Err(ApplyError::new("no"))
    }

    fn apply(&mut self, _: EntryContext, _: u8) {}
}

#[actix::test]
async fn refused_commands_do_not_wait_for_an_actor_that_has_stopped() {
    let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
    let replica = Replica::new(Some(Box::new(RefusesAll)));
    let delivery = delivery_with_replica(&FakeNode::default(), opened, replica);
    let actor = PanicsAt(0).start();
    let subscription = subscribe(&delivery, &actor).await;
    actor.do_send(StopNodeActors);
    subscription.ended().await;

    delivery.do_send(apply_message([commit_of_range(1, 1, 5)]));
    assert_eq!(warning_after(&delivery, 30).await, None);
}

impl Handler<UpdateBatch> for PanicsAt {
    type Result = ();

    fn handle(&mut self, _: UpdateBatch, _: &mut Context<Self>) {}
}

#[actix::test]
async fn refused_commands_wait_for_an_actor_that_has_subscribed_to_updates() {
    let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
    let replica = Replica::new(Some(Box::new(RefusesAll)));
    let delivery = delivery_with_replica(&FakeNode::default(), opened, replica);
    let actor = PanicsAt(0).start();
    let subscribe = Subscribe::updates(
        Position::Cursor("printer".into()),
        actor.clone().recipient(),
    );
    let subscription = delivery.send(subscribe).await.unwrap().unwrap();
    actor.do_send(StopNodeActors);
    subscription.ended().await;

    delivery.do_send(apply_message([commit_of_range(1, 1, 5)]));
    assert_eq!(warning_after(&delivery, 30).await, Some(1));
}
