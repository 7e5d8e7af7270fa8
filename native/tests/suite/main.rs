//! One test program, because each one costs seconds to compile and link.

mod blocked_application;
mod blocked_heartbeats;
mod catch_up;
mod collection;
mod common;
mod full_followers;
mod fuzz_corpus;
mod guards;
mod inline;
mod large_buffers;
mod layers;
mod mailbox;
mod power_cut;
mod recovery;
mod traps;
mod unsafe_recovery;
