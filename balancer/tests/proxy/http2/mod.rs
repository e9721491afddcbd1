//! HTTP/2 clients get the same behaviour as others, over one connection.

mod calls;
mod connections;
mod frames;
mod requests;
