//! Property test: the log matches the reference model after any sequence of writes, jobs and
//! crashes.

use proptest::prelude::*;

use crate::world::{World, tiny};

#[derive(Clone, Copy, Debug)]
enum Action {
    Stage,
    Flush,
    RunJob,
    Check,
    Kill,
    Crash,
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        12 => Just(Action::Stage),
        6 => Just(Action::Flush),
        6 => Just(Action::RunJob),
        2 => Just(Action::Check),
        1 => Just(Action::Kill),
        1 => Just(Action::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn log_matches_model(
        seed in any::<u64>(),
        actions in proptest::collection::vec(any_action(), 1..250),
    ) {
        let mut world = World::new(seed, tiny());
        world.open_intact().map_err(TestCaseError::fail)?;
        for action in actions {
            match action {
                Action::Stage => {
                    world.stage().map_err(TestCaseError::fail)?;
                }
                Action::Flush => prop_assert!(world.flush()),
                Action::RunJob => prop_assert!(world.run_job()),
                Action::Check => world.check().map_err(TestCaseError::fail)?,
                Action::Kill => {
                    world.kill();
                    world.open_intact().map_err(TestCaseError::fail)?;
                }
                Action::Crash => {
                    world.crash();
                    world.open_intact().map_err(TestCaseError::fail)?;
                }
            }
        }
        world.check().map_err(TestCaseError::fail)?;
    }
}
