//! Integration tests of the HTTP and etcd APIs over real sockets, with a fake engine that applies commands immediately.

mod access;
mod authorization;
mod backup;
mod client;
mod cluster;
mod conditions;
mod connections;
mod etcd;
mod exactly_once;
mod failures;
mod folders;
mod garbage;
mod key_memory;
mod keys;
mod locks;
mod node_states;
mod openapi;
mod past;
mod refusals;
mod server;
mod settings;
mod several;
mod slow_requests;
mod tls;
mod values;
mod watch;
