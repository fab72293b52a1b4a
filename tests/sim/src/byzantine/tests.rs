use processes::Random;

use crate::run_fuzz_input;

#[path = "../../../fuzz/corpus.rs"]
mod corpus;

/// Replays the inputs that the fuzzer has collected.
#[test]
fn fuzz_corpus_passes() {
    let inputs = include_bytes!("../../../fuzz/corpus/step.tar");
    corpus::replay_corpus(inputs, run_fuzz_input);
}

#[test]
fn ten_thousand_random_inputs_pass() {
    let mut random = Random::new(6);
    for _ in 0..10_000 {
        let len = random.below(600);
        let bytes: Vec<u8> = (0..len).map(|_| random.below(256) as u8).collect();
        run_fuzz_input(&bytes);
    }
}
