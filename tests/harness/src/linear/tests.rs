//! Tests the linearizability checker, and compares it with a checker that tries every order.

use super::*;
use crate::random::Random;

fn op(client_id: u64, call: Call, called: u64, answered: u64, answer: Answer) -> Operation {
    Operation {
        client_id,
        key: 1,
        call,
        called,
        answer: Some((answered, answer)),
    }
}

fn write(called: u64, answered: u64, value: u64) -> Operation {
    op(1, Call::Write(value), called, answered, Answer::Written)
}

fn read(called: u64, answered: u64, value: u64) -> Operation {
    op(2, Call::Read, called, answered, Answer::Value(value))
}

fn cas(called: u64, answered: u64, from: u64, to: u64, swapped: bool) -> Operation {
    let answer = Answer::Swapped(swapped);
    op(3, Call::Cas(from, to), called, answered, answer)
}

fn without_answer(mut operation: Operation) -> Operation {
    operation.answer = None;
    operation
}

fn expect_violation(history: &[Operation]) -> Violation {
    match check(history, Limits::default()) {
        Outcome::Violated(violation) => *violation,
        other => panic!("{other:?}"),
    }
}

fn is_linearizable(history: &[Operation]) -> bool {
    match check(history, Limits::default()) {
        Outcome::Linearizable => true,
        Outcome::Violated(_) => false,
        Outcome::Undecided(key, why) => panic!("{key}: {why}"),
    }
}

#[test]
fn a_read_sees_the_last_write_or_a_concurrent_one() {
    assert!(is_linearizable(&[]));
    assert!(is_linearizable(&[read(1, 2, 0)]));
    assert!(is_linearizable(&[write(1, 2, 5), read(3, 4, 5)]));
    assert!(!is_linearizable(&[write(1, 2, 5), read(3, 4, 0)]));
    assert!(is_linearizable(&[
        write(1, 9, 5),
        read(2, 3, 0),
        read(4, 5, 5)
    ]));
    assert!(!is_linearizable(&[
        write(1, 9, 5),
        read(2, 3, 5),
        read(4, 5, 0)
    ]));
    // The value is read before its write is called.
    assert!(!is_linearizable(&[read(1, 2, 5), write(3, 4, 5)]));
    // A response and a call with equal times are concurrent.
    assert!(is_linearizable(&[write(1, 3, 5), read(3, 4, 0)]));
}

#[test]
fn an_operation_without_an_answer_takes_effect_later_or_never() {
    let unknown = without_answer(write(1, 2, 5));
    assert!(is_linearizable(&[unknown, read(3, 4, 0), read(5, 6, 0)]));
    assert!(is_linearizable(&[unknown, read(3, 4, 0), read(5, 6, 5)]));
    assert!(!is_linearizable(&[unknown, read(3, 4, 5), read(5, 6, 0)]));
    // The unanswered write takes effect at most once, so its value cannot reappear after it was overwritten.
    let once = [unknown, read(3, 4, 5), write(5, 6, 7), read(7, 8, 5)];
    assert!(!is_linearizable(&once));
    assert!(!is_linearizable(&[
        read(3, 4, 5),
        without_answer(write(5, 6, 5))
    ]));
    let swap = without_answer(cas(1, 2, 0, 5, false));
    assert!(is_linearizable(&[swap, read(3, 4, 5)]));
    assert!(!is_linearizable(&[
        swap,
        write(3, 4, 1),
        read(5, 6, 1),
        read(7, 8, 5)
    ]));
}

#[test]
fn a_swap_fails_only_if_the_register_has_another_value() {
    assert!(is_linearizable(&[cas(1, 2, 0, 5, true), read(3, 4, 5)]));
    assert!(!is_linearizable(&[cas(1, 2, 0, 5, false)]));
    assert!(!is_linearizable(&[cas(1, 2, 4, 5, true)]));
    // Of two concurrent swaps from the same value, only one can succeed.
    assert!(!is_linearizable(&[
        cas(1, 4, 0, 5, true),
        cas(2, 3, 0, 6, true)
    ]));
    assert!(is_linearizable(&[
        cas(1, 4, 0, 5, true),
        cas(2, 3, 0, 6, false)
    ]));
}

#[test]
fn registers_are_independent() {
    let mut other = read(3, 4, 0);
    other.key = 2;
    assert!(is_linearizable(&[write(1, 2, 5), other]));
    other.answer = Some((4, Answer::Value(5)));
    assert_eq!(expect_violation(&[write(1, 2, 5), other]).key, 2);
}

#[test]
fn a_stale_read_is_minimized_to_three_operations() {
    let mut history = Vec::new();
    for n in 0..1000 {
        let at = n * 100;
        history.push(write(at, at + 10, n + 1));
        history.push(read(at + 20, at + 30, n + 1));
        history.push(cas(at + 40, at + 50, n + 7000, 1, false));
        history.push(without_answer(write(at + 60, at + 70, n + 9000)));
        if n % 100 != 50 {
            history.pop();
        }
    }
    history.push(read(70_035, 70_045, 650));
    let violation = expect_violation(&history);
    assert_eq!(violation.impossible_operation, read(70_035, 70_045, 650));
    assert_eq!(violation.minimal_history.len(), 3, "{violation}");
    assert!(!is_linearizable(&violation.minimal_history));
    assert!(violation.to_string().contains("read -> 650"), "{violation}");
}

#[test]
fn a_long_history_with_many_lost_answers_needs_little_work() {
    let mut random = Random::new(5);
    let history = generate_history(&mut random, 5_000, 8, 100);
    let without_answer = history.iter().filter(|o| o.answer.is_none()).count();
    assert!(without_answer > 40, "{without_answer}");
    let mut limits = Limits::default();
    let result = search::search(&history, &mut limits);
    assert!(matches!(result, SearchResult::OrderFound), "{result:?}");
    let comparisons = Limits::default().max_comparisons - limits.max_comparisons;
    // The check needs about 3.2 million comparisons. The number varies slightly with the order of hash maps.
    assert!(comparisons < 4_000_000, "{comparisons}");
}

#[test]
fn a_history_that_exceeds_a_limit_is_undecided() {
    let mut history: Vec<_> = (1..=300).map(|n| without_answer(write(n, 0, n))).collect();
    history.push(read(400, 401, 1));
    let verdict = check(&history, Limits::default());
    assert!(matches!(verdict, Outcome::Undecided(1, _)), "{verdict:?}");
    let few = Limits {
        max_configurations: 10,
        ..Limits::default()
    };
    let verdict = check(&history[100..], few);
    assert!(matches!(verdict, Outcome::Undecided(1, _)), "{verdict:?}");
    let no_work = Limits {
        max_comparisons: 10,
        ..Limits::default()
    };
    let verdict = check(&history[290..], no_work);
    assert!(matches!(verdict, Outcome::Undecided(1, _)), "{verdict:?}");
}

/// Generates a linearizable history. One response in `lost_one_in` is lost, and half of those operations never take
/// effect.
fn generate_history(
    random: &mut Random,
    operations: u64,
    clients: u64,
    lost_one_in: u64,
) -> Vec<Operation> {
    let mut free_at = vec![0_u64; clients as usize];
    let mut plan = Vec::new();
    for n in 0..operations {
        let client_id = random.below(clients);
        let called = free_at[client_id as usize] + random.below(5);
        let effect = called + random.below(8);
        let answered = effect + random.below(8);
        free_at[client_id as usize] = answered + 1;

        // Short histories repeat values, which makes them harder to check.
        let values = if operations > 100 { u64::MAX } else { 4 };
        let value = (n + 1) % values;
        let call = match random.below(3) {
            0 => Call::Read,
            1 => Call::Write(value),
            _ => Call::Cas(random.below(3), value),
        };
        plan.push((effect, random.next_u64(), client_id, call, called, answered));
    }
    plan.sort_unstable_by_key(|(effect, tie, ..)| (*effect, *tie));

    let mut register = INITIAL_VALUE;
    let mut history = Vec::new();
    for (_, _, client_id, mut call, called, answered) in plan {
        let is_lost = random.below(lost_one_in) == 0;
        let takes_effect = !is_lost || random.below(2) == 0;
        let expects_current = random.below(2) == 0;
        if expects_current && let Call::Cas(from, _) = &mut call {
            *from = register;
        }

        let answer = match call {
            Call::Read => Answer::Value(register),
            Call::Write(value) => {
                register = if takes_effect { value } else { register };
                Answer::Written
            }
            Call::Cas(from, to) => {
                let swapped = from == register;
                register = if takes_effect && swapped {
                    to
                } else {
                    register
                };
                Answer::Swapped(swapped)
            }
        };

        let answer = (!is_lost).then_some((answered, answer));
        history.push(Operation {
            client_id,
            key: 1,
            call,
            called,
            answer,
        });
    }
    history
}

/// Changes one random operation, which may make the history non-linearizable.
fn mutate(history: &mut [Operation], random: &mut Random) {
    let position = random.below(history.len() as u64) as usize;
    let operation = &mut history[position];
    match (random.below(3), &mut operation.answer) {
        (0, Some((_, Answer::Value(value)))) => *value = random.below(4),
        (0, Some((_, Answer::Swapped(swapped)))) => *swapped = !*swapped,
        (1, Some((answered, _))) => {
            let by = random.below(20);
            operation.called += by;
            *answered += by;
        }
        (_, Some((answered, _))) => *answered = operation.called,
        (_, None) => {
            let answer = match operation.call {
                Call::Read => Answer::Value(random.below(4)),
                Call::Write(_) => Answer::Written,
                Call::Cas(..) => Answer::Swapped(random.below(2) == 0),
            };
            operation.answer = Some((operation.called + 9, answer));
        }
    }
}

/// Checks linearizability by trying every order.
fn is_linearizable_by_brute_force(rest: &[Operation], value: u64) -> bool {
    if rest.iter().all(|operation| operation.answer.is_none()) {
        return true;
    }
    let first_answer = rest.iter().filter_map(|o| o.answer).map(|(at, _)| at).min();
    (0..rest.len()).any(|position| {
        let operation = &rest[position];
        // An operation that was called after another's response cannot come before it.
        let may_be_next = first_answer.is_none_or(|answer| operation.called <= answer);
        if !may_be_next {
            return false;
        }
        let Some(value) = step_register(value, operation) else {
            return false;
        };
        let mut rest = rest.to_vec();
        rest.remove(position);
        is_linearizable_by_brute_force(&rest, value)
    })
}

/// Returns the register's value after `operation`, if its answer is possible. This avoids `Operation::value_after`, so
/// that the comparison tests that method too.
fn step_register(value: u64, operation: &Operation) -> Option<u64> {
    let (right, next) = match operation.call {
        Call::Read => (Answer::Value(value), value),
        Call::Write(new) => (Answer::Written, new),
        Call::Cas(from, to) if from == value => (Answer::Swapped(true), to),
        Call::Cas(..) => (Answer::Swapped(false), value),
    };
    operation
        .answer
        .is_none_or(|(_, answer)| answer == right)
        .then_some(next)
}

/// The environment variable `HISTORIES` sets the number of histories. `make checkers` raises it.
#[test]
fn the_checker_agrees_with_brute_force() {
    let count = std::env::var("HISTORIES").map_or(4000, |n| n.parse().unwrap());
    let seed = std::env::var("SEED").map_or(7, |n| n.parse().unwrap());

    let mut impossible = 0;
    for number in 0..count {
        let mut random = Random::new(seed ^ (number << 20));
        let operations = 1 + random.below(7);
        let clients = 2 + random.below(3);
        let mut history = generate_history(&mut random, operations, clients, 5);
        let is_mutated = number % 3 != 0;
        let mutations = if is_mutated { 1 + random.below(3) } else { 0 };
        for _ in 0..mutations {
            mutate(&mut history, &mut random);
        }

        let verdict = check(&history, Limits::default());
        let ours = matches!(verdict, Outcome::Linearizable);
        let every_order = is_linearizable_by_brute_force(&history, INITIAL_VALUE);
        assert!(
            ours == every_order && (ours || is_mutated),
            "history {number}, seed {seed}: ours {ours}, every order {every_order}: {history:#?}"
        );

        if let Outcome::Violated(violation) = verdict {
            impossible += 1;
            // The other checker must reject the minimized history too.
            let minimal_history = &violation.minimal_history;
            assert!(
                !is_linearizable_by_brute_force(minimal_history, INITIAL_VALUE),
                "{violation}"
            );
        }
    }

    assert!(impossible > count / 10, "only {impossible} violations");
}
