//! Shared configuration and traffic splits.

pub mod splits;
