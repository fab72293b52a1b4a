//! Runs [`Congestion`] against the model of a link with a queue.

use super::*;

/// The socket's buffer limits what is on its way.
const BUFFER_BYTES: f64 = (4 * MIB) as f64;

/// The round trip without a queue, in milliseconds, by the number of the update.
type OwnDelay = fn(u64) -> u64;

const NEAR: OwnDelay = |_| 1;

/// What the transfers have reached, after their first three seconds.
#[derive(Debug)]
struct Outcome {
    bytes_per_second: f64,
    longest_queue: Duration,
}

/// Sends for a minute, as fast as the limit allows.
fn transfer(congestion: &mut Congestion, link_rate: f64, own_delay: OwnDelay) -> Outcome {
    const UPDATES: u64 = 600;
    const FIRST_UPDATES: u64 = 30;
    let interval = UPDATE_INTERVAL.as_secs_f64();
    let capacity = link_rate * interval;

    let mut route = route(2, Duration::from_millis(own_delay(0)));
    route.round_trip.smoothed = route.round_trip.last;

    let mut queued = 0.0;
    let mut total = 0.0;
    let mut longest_queue = Duration::ZERO;
    for update in 0..UPDATES {
        let limit = congestion.limit().map_or(f64::MAX, |limit| limit as f64);
        let sent = (limit * interval).min(BUFFER_BYTES - queued + capacity);
        queued = (queued + sent - capacity).max(0.0);
        congestion.update(sent as u64, &[route]);

        // The next update sees this ping.
        let queue = Duration::from_secs_f64(queued / link_rate);
        route.round_trip.last = Duration::from_millis(own_delay(update)) + queue;
        if update >= FIRST_UPDATES {
            total += sent;
            longest_queue = longest_queue.max(queue);
        }
    }

    Outcome {
        bytes_per_second: total / interval / (UPDATES - FIRST_UPDATES) as f64,
        longest_queue,
    }
}

#[test]
fn a_transfer_uses_most_of_a_link_and_keeps_its_queue_short() {
    for own_delay in [NEAR, |_| 150] {
        for (megabits, min_share) in [(70.0, 0.8), (100.0, 0.8), (300.0, 0.8), (1000.0, 0.99)] {
            let link_rate = megabits * 1e6 / 8.0;
            let outcome = transfer(&mut Congestion::default(), link_rate, own_delay);
            assert!(
                outcome.bytes_per_second >= min_share * link_rate,
                "{outcome:?}"
            );
            assert!(
                outcome.longest_queue < Duration::from_millis(150),
                "{outcome:?}"
            );
        }
    }
}

#[test]
fn a_transfer_does_not_depend_on_the_link_of_the_one_before() {
    let mut congestion = Congestion::default();
    transfer(&mut congestion, 1e9, NEAR);
    let narrow = transfer(&mut congestion, 12e6, NEAR);
    assert!(
        narrow.longest_queue < Duration::from_millis(150),
        "{narrow:?}"
    );

    for _ in 0..10 {
        congestion.update(0, &[]);
    }
    assert_eq!(congestion.limit(), None);
}

#[test]
fn delays_with_another_cause_do_not_starve_a_transfer() {
    const LINK_RATE: f64 = 200e6;
    let short_pauses: OwnDelay = |update| if update % 10 < 7 { 1 } else { 200 };
    let longer_route: OwnDelay = |update| if update < 50 { 1 } else { 60 };
    let overload: OwnDelay = |update| if update % 10 == 0 { 1 } else { 200 };

    for (own_delay, min_rate) in [
        (short_pauses, 0.99 * LINK_RATE),
        (longer_route, 0.7 * LINK_RATE),
        (overload, (4 * MIB) as f64),
    ] {
        let outcome = transfer(&mut Congestion::default(), LINK_RATE, own_delay);
        assert!(outcome.bytes_per_second >= min_rate, "{outcome:?}");
    }
}

#[test]
fn a_delay_counts_only_if_it_affects_all_peers_or_the_receiver_of_a_snapshot() {
    let near = route(2, Duration::ZERO);
    let delayed = |id| route(id, Duration::from_millis(300));
    let receiving = |route| Route {
        carries_snapshot: true,
        ..route
    };

    for (case, routes, limit) in [
        ("all", [delayed(2), delayed(3)], Some(60 * MIB)),
        (
            "the receiver",
            [near, receiving(delayed(3))],
            Some(60 * MIB),
        ),
        ("a peer during a backup", [near, delayed(3)], None),
        ("not the receiver", [receiving(near), delayed(3)], None),
    ] {
        let mut congestion = Congestion::default();
        for _ in 0..10 {
            congestion.update(10 * MIB, &[]);
        }
        for _ in 0..10 {
            congestion.update(10 * MIB, &routes);
        }
        assert_eq!(congestion.limit(), limit, "{case}");
    }
}
