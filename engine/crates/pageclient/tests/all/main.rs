//! The client against page servers that answer, and against ones that fail.

mod support;

mod faults;
mod handover;
mod requests;
