//! The functions of [`super`] on Linux.

mod files;
mod memory;
mod processes;
mod resolver;
mod sockets;

pub use files::*;
pub use memory::*;
pub use processes::*;
pub use resolver::*;
pub use sockets::*;
