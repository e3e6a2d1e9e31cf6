//! An in-memory store that fails on demand, and panics if a file is overwritten.

use crate::catalog::Entry;
use crate::storage::{Storage, Upload};
use crate::{Capacity, Error, ErrorKind};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Cursor, Read, Write};
use std::rc::Rc;

/// The ways in which one call can fail.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Fault {
    Rejected,
    /// The call takes effect, but reports an error.
    ResponseLost,
    /// The call and all later ones of this step have no effect, as in an outage or a crash.
    Outage,
    /// The call succeeds, but damages the backup that it transfers.
    Corrupted,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) files: BTreeMap<String, Vec<u8>>,
    pub(super) calls: u64,
    /// The number of the call that fails, and how.
    pub(super) fault: Option<(u64, Fault)>,
    pub(super) is_down: bool,
    pub(super) forbids_deletion: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Store(pub(super) Rc<RefCell<State>>);

impl Store {
    fn call<T>(&self, effect: impl FnOnce(&mut State, bool) -> Result<T, ErrorKind>) -> Result<T, Error> {
        let state = &mut *self.0.borrow_mut();
        state.calls += 1;
        let fault = state.fault.filter(|(call, _)| *call == state.calls).map(|(_, fault)| fault);
        state.is_down |= fault == Some(Fault::Outage);
        let result = match fault {
            _ if state.is_down => Err(ErrorKind::Unreachable),
            Some(Fault::Rejected) => Err(ErrorKind::Storage),
            Some(Fault::ResponseLost) => effect(state, false).and(Err(ErrorKind::Unreachable)),
            _ => effect(state, fault.is_some()),
        };
        result.map_err(|kind| Error::new(kind, "the store has failed"))
    }
}

fn transfer(name: &str, bytes: &[u8], is_corrupted: bool) -> Vec<u8> {
    bytes[..if is_corrupted && name.ends_with(".backup") { bytes.len() / 2 } else { bytes.len() }].to_vec()
}

impl Storage for Store {
    fn list(&self) -> Result<Vec<Entry>, Error> {
        self.call(|state, _| Ok(state.listing()))
    }

    fn exists(&self, name: &str) -> Result<bool, Error> {
        self.call(|state, _| Ok(state.files.contains_key(name)))
    }

    fn open(&self, name: &str) -> Result<Box<dyn Read>, Error> {
        let bytes = self.call(|state, is_corrupted| {
            Ok(transfer(name, state.files.get(name).ok_or(ErrorKind::NotFound)?, is_corrupted))
        })?;
        Ok(Box::new(Cursor::new(bytes)))
    }

    fn put(&self, name: &str, contents: &[u8]) -> Result<(), Error> {
        self.call(|state, is_corrupted| {
            assert!(
                state.files.insert(name.to_owned(), transfer(name, contents, is_corrupted)).is_none(),
                "{name} was overwritten"
            );
            Ok(())
        })
    }

    fn begin(&self, name: &str, _: &Capacity) -> Result<Box<dyn Upload + '_>, Error> {
        self.call(|_, _| Ok(()))?;
        Ok(Box::new(Unfinished { store: self, name: name.to_owned(), bytes: Vec::new() }))
    }

    fn abort(&self, _: &str, _: &str) -> Result<(), Error> {
        self.call(|_, _| Ok(()))
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.call(|state, _| {
            if state.forbids_deletion {
                return Err(ErrorKind::Credentials);
            }
            state.files.remove(name);
            Ok(())
        })
    }
}

impl State {
    pub(super) fn listing(&self) -> Vec<Entry> {
        self.files
            .iter()
            .map(|(name, bytes)| Entry { name: name.clone(), bytes: bytes.len() as u64 })
            .collect()
    }
}

struct Unfinished<'a> {
    store: &'a Store,
    name: String,
    bytes: Vec<u8>,
}

impl Write for Unfinished<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.store.call(|_, _| Ok(()))?;
        self.bytes.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for Unfinished<'_> {
    fn id(&self) -> &str {
        &self.name
    }

    fn finish(&mut self) -> Result<(), Error> {
        self.store.put(&self.name, &self.bytes)
    }
}
