//! The `streamgauge` program; everything is in the library's `cli`.

use std::process::ExitCode;

use rustix::process::{Resource, getrlimit};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let is_limited = |resource| getrlimit(resource).current.is_some();
    if is_limited(Resource::Data) || is_limited(Resource::As) {
        streamgauge::heap::save_address_space();
    }
    streamgauge::cli::main_with_commit(streamgauge_commit::commit!())
}
