//! `math.random` and `math.randomseed`, with the generator of POSIX's `lrand48`, as in Redis.
//!
//! Lua's own functions use the generator of the C library, which all interpreters would share.

use mlua::Lua;

use super::{Failure, Invocation, Library, Outcome};

const MULTIPLIER: u64 = 0x5_deec_e66d;
const INCREMENT: u64 = 0xb;
const STATE_MASK: u64 = (1 << 48) - 1;
/// The low 16 bits of the state after `srand48`.
const SEED_SUFFIX: u64 = 0x330e;
const MAX_OUTPUT: u64 = i32::MAX as u64;

pub(super) const FUNCTIONS: Library = &[("random", random), ("randomseed", randomseed)];

/// The generator of one interpreter.
struct Generator {
    state: u64,
}

pub(in crate::script) fn seed_random(lua: &Lua, state: u64) {
    lua.set_app_data(Generator { state });
}

/// Returns a number that is at least 0 and less than 1.
fn next_fraction(lua: &Lua) -> f64 {
    let mut generator = lua.app_data_mut::<Generator>().expect("each script starts with a seed");
    generator.state = generator.state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & STATE_MASK;
    let output = generator.state >> 17;
    (output % MAX_OUTPUT) as f64 / MAX_OUTPUT as f64
}

/// `math.random([[low,] high])`
fn random(call: &Invocation<'_>) -> Outcome {
    let fraction = next_fraction(call.lua);
    let bound = |position| call.integer(position).map(|bound| f64::from(bound as i32));
    let count = call.arguments.len();
    let low = match count {
        0 => return call.results(fraction),
        1 => 1.0,
        2 => bound(1)?,
        _ => return Err(Failure::raised("wrong number of arguments")),
    };
    let high = bound(count)?;
    if low > high {
        return Err(call.bad_argument(count, "interval is empty"));
    }
    call.results((fraction * (high - low + 1.0)).floor() + low)
}

fn randomseed(call: &Invocation<'_>) -> Outcome {
    let seed = u64::from(call.integer(1)? as u32);
    seed_random(call.lua, (seed << 16) | SEED_SUFFIX);
    call.results(())
}
