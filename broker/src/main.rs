//! The `streamgauge` program; everything is in the library's `cli`.

use std::process::ExitCode;

use rustix::process::{Resource, getrlimit};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Selects small mimalloc arenas before `main` if memory is limited. Rust allocates before `main`,
/// which by default reserves an arena of 128 MiB or more that counts against the limit for ever and
/// holds no large buffer.
#[cfg(target_os = "linux")]
#[used]
// SAFETY: the section takes pointers to C functions, and this one needs no Rust runtime.
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = {
    extern "C" fn set_options() {
        if is_memory_limited() {
            streamgauge_process::heap::use_small_arenas();
        }
    }
    set_options
};

fn is_memory_limited() -> bool {
    [Resource::Data, Resource::As]
        .into_iter()
        .any(|it| getrlimit(it).current.is_some())
}

fn main() -> ExitCode {
    if is_memory_limited() {
        streamgauge_process::heap::save_address_space();
    }
    streamgauge::cli::main(streamgauge_commit::commit!())
}
