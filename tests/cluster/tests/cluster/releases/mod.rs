//! Nodes of different releases and format levels in one cluster.

mod upgrade;
mod versions;
