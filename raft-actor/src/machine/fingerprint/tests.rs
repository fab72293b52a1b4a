//! Tests which states have the same fingerprint.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::*;
use crate::machine::pace::Speed;

fn of(state: impl Serialize + Send + 'static) -> Parts {
    let at_once = Fingerprint::compute(fingerprint_of(&state), None, None).unwrap();
    let in_background = Fingerprint::compute(fingerprint_in_background(state), None, None).unwrap();
    assert_eq!(at_once, in_background);
    at_once
}

#[derive(Serialize)]
struct Old<A> {
    a: A,
}

#[derive(Serialize)]
struct New<A, B> {
    b: B,
    a: A,
}

#[derive(Serialize)]
struct Flat<A> {
    #[serde(flatten)]
    a: A,
}

#[derive(Serialize)]
enum Shape {
    Unit,
    Inside(Box<Shape>),
    Pair(u8, u8),
    Named { a: u8 },
}

#[test]
fn correct_replicas_are_equal() {
    let map = || -> HashMap<u8, HashSet<u8>> { (0..50).map(|n| (n, (0..n).collect())).collect() };
    assert_eq!(of(map()), of(map()));
    assert_eq!(of(vec![f64::NAN, 0.0, 0.5]), of(vec![-f32::NAN, -0.0, 0.5]));
    assert_eq!(of((7_u8, -7_i8)), of((7_i64, -7_i128)));
    assert_eq!(of(vec![Some(None::<u8>)]), of(vec![None::<u8>]));
    let b = (0, false, "", Some(None::<u8>), vec![0; 0], Duration::ZERO);
    let new = || New { a: 1, b: b.clone() };
    assert_eq!(of(Old { a: 1 }), of(new()));
    assert_eq!(of(vec![Old { a: 1 }]), of(vec![new()]));
    assert_eq!(of(Flat { a: Old { a: 1 } }), of(Flat { a: new() }));
}

#[test]
fn different_states_differ() {
    let all = [
        of(0),
        of(1),
        of(-1),
        of(1.5),
        of(f64::NAN),
        of(f64::INFINITY),
        of(true),
        of("ab"),
        of("ba"),
        of((0, 1)),
        of((1, 0)),
        of(vec![0]),
        of(vec![0, 0]),
        of(vec![0, 0, 0]),
        of(vec![vec![1, 2], vec![3]]),
        of(vec![vec![1], vec![2, 3]]),
        of(HashMap::from([(1, 0)])),
        of(HashMap::from([(1, 2), (3, 4)])),
        of(HashMap::from([(1, 4), (3, 2)])),
        of(Old { a: Some(0) }),
        of([New { a: 1, b: 2 }]),
        of([New { a: 2, b: 1 }]),
        of(Shape::Unit),
        of(Shape::Pair(0, 0)),
        of(Shape::Named { a: 0 }),
        of(Shape::Named { a: 1 }),
    ];

    for (position, parts) in all.iter().enumerate() {
        assert!(!all[..position].contains(parts), "state {position}");
    }
}

#[test]
fn hashes_never_change() {
    let a = vec![
        Shape::Inside(Shape::Unit.into()),
        Shape::Pair(1, 2),
        Shape::Named { a: 3 },
    ];
    let b = HashMap::from([("key", (true, -1, 0.5, f64::NAN, vec![None, Some('x')]))]);
    let found = of(New { a, b })
        .into_iter()
        .map(|(name, part)| format!("{name} {} {:x}", part.rows, part.hash));
    assert_eq!(
        Vec::from_iter(found),
        [
            "a 3 f1fd42bb82cebdbc75e660a952b64893",
            "b 1 9d38a6b8fc8791ab8bc13e56b3c547fe"
        ]
    );
}

#[test]
fn deep_nesting_does_not_overflow_the_stack() {
    let nested = |levels| (0..levels).fold(Shape::Unit, |inner, _| Shape::Inside(inner.into()));
    assert_ne!(of(nested(20_000)), of(nested(20_001)));
}

#[test]
fn one_large_row_is_paced_and_can_be_cancelled() {
    let writer = || {
        fingerprint_in_background(Old {
            a: vec![vec!["x".repeat(1024); 256]],
        })
    };
    let pace = Pace::default();
    pace.set(Speed {
        bytes_per_second: Some(1 << 20),
        yields_processor: false,
    });
    let began = Instant::now();
    Fingerprint::compute(writer(), Some(pace), None).unwrap();
    assert!(began.elapsed() >= Duration::from_millis(180));
    let dropped = Arc::downgrade(&Arc::new(()));
    let cancelled = Fingerprint::compute(writer(), None, Some(dropped));
    assert_eq!(
        cancelled.unwrap_err().message,
        "the comparison was cancelled"
    );
}

#[test]
fn merging_keeps_the_rows_beyond_the_limit_on_parts() {
    let add_parts = |to: &mut Fingerprint| {
        for part in 0..MAX_PARTS + 5 {
            to.add(&part.to_string(), b"row").unwrap();
        }
    };
    let [mut direct, mut other, mut merged] = Default::default();
    add_parts(&mut direct);
    add_parts(&mut other);

    Fingerprint::merge(&mut merged, other);
    assert!(merged.has_same_rows(&direct));
}
