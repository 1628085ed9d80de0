//! What an administrator does to a running cluster, and what it reports.

mod backpressure;
mod balance;
mod health;
mod memory;
mod placement;
mod records;
mod recover;
mod rolling;
mod scale;
