//! The `callboard` binary. Runs `callboard::cli` with the process's arguments and environment.

use std::io;
use std::process::ExitCode;

use callboard::cli::{self, StdStreams};

/// glibc's allocator accounts for a tenth of request time and is slow to return memory to the OS.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::disable_huge_pages(); // before the first allocation
    let (mut out, mut err) = (io::stdout(), io::stderr());
    let streams = StdStreams { out: &mut out, err: &mut err };
    let status = cli::run(std::env::args_os(), std::env::vars_os(), streams);
    ExitCode::from(status)
}
