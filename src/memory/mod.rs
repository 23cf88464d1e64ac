//! Keeps the process within its memory limit; see docs/internals/memory.md.
//!
//! | step | modules |
//! |-|-|
//! | measure | `limit` finds the limit, and `monitor` and `load_guard` compare the process with it |
//! | decide | `engine` turns a measurement into a [`MemoryPolicy`], which `status` publishes |
//! | divide | `pool` lends the free memory, and `table` bounds the caches and background queues |
//! | wait | a `budget` serves clients in turn; `budgets`, `body` and `responses` apply that |
//! | pace | `sends`, `paced_socket`, `paced_reader` and `stall` bound what connections hold |

mod body;
mod budget;
mod budgets;
mod cadence;
mod engine;
mod limit;
mod load_guard;
mod monitor;
pub(crate) mod paced_reader;
mod paced_socket;
mod pool;
mod responses;
mod sends;
mod stall;
mod status;
mod table;

pub(crate) use self::{
    body::{BUFFERED_BODY_BYTES, BodyPermit, SMALL_WRITE_BYTES},
    engine::{Measurement, MemoryEffect, WritePolicy},
    monitor::{monitor, monitor_proxy},
    paced_socket::PacedSocket,
};
pub use self::{
    budget::{
        Budget, BudgetClient, BudgetPermit, Holder, QueueFull, QueueLimit, QueueSlot, attach,
    },
    budgets::Budgets,
    engine::MemoryPolicy,
    limit::{fatal_limit, memory_limit, return_freed_memory, set_memory_limit},
    load_guard::{InsufficientMemory, LoadGuard},
    pool::{Account, COPIES_PER_WRITE, COVERED_WRITE_BYTES, PoolPermit},
    responses::{ResponseBudget, SHORT_BYTES},
    stall::StallTimer,
    status::MemoryStatus,
    table::MemoryTable,
};
