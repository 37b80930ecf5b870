//! Replaces `clock_gettime` and `getrandom` of the C library on the thread of a simulation.
//!
//! This crate is internal to Quartet, so any release may change its items.
//!
//! The standard library, Tokio, hyper and `rand` all read the time and their seeds through these two
//! functions. Replacing them therefore makes hash maps, `select!` and UUIDs deterministic too. Every other
//! thread gets the kernel's results, so real and simulated tests can share a program. The crate `mad-turmoil`
//! cannot do that: it has one generator per process, and its clocks return 0 outside a simulation.
//!
//! It works only on Linux.
//!
//! **Invariant:** no service links this crate.

use std::cell::Cell;
use std::time::Duration;

/// The readings of the simulated clocks.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// The monotonic clock.
    pub monotonic: Duration,
    /// The wall clock, as the time since the Unix epoch.
    pub wall: Duration,
}

thread_local! {
    static CLOCKS: Cell<Option<Clocks>> = const { Cell::new(None) };
    static ENTROPY: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Stops the clocks of this thread at `clocks`, until the next call.
pub fn set_clocks(clocks: Clocks) {
    CLOCKS.set(Some(clocks));
}

/// Derives all later randomness of this thread from `seed`.
pub fn set_seed(seed: u64) {
    ENTROPY.set(Some(seed));
}

#[cfg(target_os = "linux")]
mod replacements {
    use std::hash::{DefaultHasher, Hash as _, Hasher as _};

    use libc::{c_int, c_uint, c_void, clockid_t, size_t, ssize_t, timespec};

    use super::{CLOCKS, ENTROPY};

    #[unsafe(no_mangle)]
    unsafe extern "C" fn clock_gettime(clock: clockid_t, reading: *mut timespec) -> c_int {
        let simulated = CLOCKS.get().and_then(|clocks| match clock {
            libc::CLOCK_MONOTONIC => Some(clocks.monotonic),
            libc::CLOCK_REALTIME => Some(clocks.wall),
            _ => None,
        });
        let Some(time) = simulated else {
            // SAFETY: the system call has the contract of this function.
            return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, reading) } as c_int;
        };
        // SAFETY: the caller passes a valid `timespec`.
        unsafe {
            (*reading).tv_sec = time.as_secs() as _;
            (*reading).tv_nsec = time.subsec_nanos() as _;
        }
        0
    }

    #[unsafe(no_mangle)]
    unsafe extern "C" fn getrandom(buffer: *mut c_void, len: size_t, flags: c_uint) -> ssize_t {
        let Some(mut state) = ENTROPY.get() else {
            // SAFETY: the system call has the contract of this function.
            return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) } as ssize_t;
        };
        for index in 0..len {
            let mut hasher = DefaultHasher::new();
            state.hash(&mut hasher);
            state = hasher.finish();
            // SAFETY: the caller passes a buffer of `len` bytes.
            unsafe { buffer.cast::<u8>().add(index).write(state as u8) };
        }
        ENTROPY.set(Some(state));
        len as ssize_t
    }
}
