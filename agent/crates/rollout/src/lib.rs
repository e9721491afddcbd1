//! Shared configuration and traffic splits.

pub mod files;
pub mod splits;
