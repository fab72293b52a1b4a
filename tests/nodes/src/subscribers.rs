//! Subscribers, which must receive every applied command once and in order, or a snapshot that covers it.

use std::sync::mpsc::Receiver;
use std::time::Duration;

use raft_actor::simulation::Received;
use raft_actor::{Compacted, LogIndex};

use crate::events::Event;
use crate::history::History;
use crate::machine::read_two_numbers;
use crate::simulation::World;

/// A lagging subscriber resubscribes if it receives nothing for this long. A subscription uses timers to wait for a
/// snapshot, and those timers never fire in the simulation.
const RESUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A subscriber on one host. It keeps its position when the node restarts.
#[derive(Default)]
pub(crate) struct Subscriber {
    /// The last index that the subscriber has received.
    pub(crate) last_index: LogIndex,
    pub(crate) events: Option<Receiver<Received>>,
    last_received_at: Duration,
}

impl Subscriber {
    fn check_received(
        &mut self,
        received: Received,
        history: &mut History,
    ) -> Result<Event, String> {
        let through = self.last_index;
        match received {
            Received::Command(event) => {
                let expected = history
                    .first_after(through)
                    .map(|next| (next.context.index, next.command));
                let command = read_two_numbers(&mut &event.command[..]).unwrap_or_default()[0];
                if expected != Some((event.index, command)) {
                    return Err(format!(
                        "{event:?} follows entry {through}, instead of {expected:?}"
                    ));
                }
                self.last_index = event.index;
                Ok(Event::Delivered)
            }
            Received::Compacted(Compacted::Snapshot(mut snapshot)) => {
                let [count, digest] =
                    read_two_numbers(&mut snapshot).map_err(|error| error.to_string())?;
                history.check_snapshot(count, digest);
                self.last_index = snapshot.last().index;
                if self.last_index <= through || count != history.count_through(self.last_index) {
                    return Err(format!(
                        "{snapshot:?} with {count} commands follows entry {through}"
                    ));
                }
                Ok(Event::SnapshotDelivered)
            }
            other => Err(format!("{other:?} follows entry {through}")),
        }
    }
}

impl World {
    /// Polls the subscribers of a node, and checks what they receive.
    pub(crate) fn poll_subscribers(&mut self, at: usize) {
        let (host, now) = (&mut self.hosts[at], self.queue.now());
        let Some(node) = host
            .node
            .as_mut()
            .filter(|_| host.subscribers_stalled_until <= now)
        else {
            return;
        };
        node.run_subscriptions(self.random.permille(500));
        let mut history = self.history.lock();
        for subscriber in &mut host.subscribers {
            while let Some(Ok(received)) = subscriber.events.as_ref().map(Receiver::try_recv) {
                subscriber.last_received_at = now;
                match subscriber.check_received(received, &mut history) {
                    Ok(event) => self.counts.add(event),
                    Err(what) => history.record_violation(format!("delivered: on n{at}, {what}")),
                }
            }
            if history.first_after(subscriber.last_index).is_none() {
                subscriber.last_received_at = now;
            }
            // Sometimes rewind the subscriber, so that the node must replay commands.
            if !self.are_faults_healed && self.random.permille(10) {
                subscriber.last_index.0 = subscriber
                    .last_index
                    .0
                    .saturating_sub(self.random.below(100));
                subscriber.events = None;
            }
            if subscriber.events.is_none()
                || subscriber.last_received_at + RESUBSCRIBE_TIMEOUT < now
            {
                let is_batched = self.random.permille(700);
                subscriber.events = Some(node.subscribe(subscriber.last_index.next(), is_batched));
                subscriber.last_received_at = now;
            }
        }
    }
}
