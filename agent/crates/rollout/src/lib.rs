//! Shared configuration and traffic splits.
