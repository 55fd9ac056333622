//! A few descriptors in reserve. When clients have used up the process's limit, a node must still be able to open
//! the next file of its journal: it could not continue without it.

use parking_lot::Mutex;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};

/// Number of descriptors in reserve.
const COUNT: usize = 8;

/// Whether a file may be opened with a descriptor from the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    WithSpares,
    WithoutSpares,
}

#[derive(Debug)]
pub(super) struct SpareDescriptors(Mutex<Vec<OwnedFd>>);

impl SpareDescriptors {
    pub const fn new() -> Self {
        SpareDescriptors(Mutex::new(Vec::new()))
    }

    /// Opens a file, if necessary and allowed with a descriptor from the reserve. Later calls fill the reserve
    /// again, once descriptors are free.
    pub fn open<T>(&self, access: Access, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
        if access == Access::WithoutSpares {
            // A free descriptor may be one that the reserve has lent.
            self.refill();
            return open();
        }
        loop {
            match open() {
                Err(error) if super::is_out_of_descriptors(&error) => {
                    // Another thread may take what is released here, so there are several attempts.
                    let Some(spare) = self.0.lock().pop() else { return Err(error) };
                    drop(spare);
                }
                Err(error) => return Err(error),
                Ok(file) => {
                    self.refill();
                    return Ok(file);
                }
            }
        }
    }

    fn refill(&self) {
        let mut spares = self.0.lock();
        while spares.len() < COUNT {
            // SAFETY: a plain system call; a descriptor that it returns is new and belongs to nobody else. Copies
            // of standard error keep no file of the node open.
            let spare = unsafe {
                match libc::fcntl(libc::STDERR_FILENO, libc::F_DUPFD_CLOEXEC, 3) {
                    ..0 => return,
                    copy => OwnedFd::from_raw_fd(copy),
                }
            };
            spares.push(spare);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn a_file_is_opened_with_a_descriptor_from_the_reserve() {
        let spares = SpareDescriptors::new();
        let missing = Cell::new(0);
        let open = || match missing.get() {
            0 => Ok(()),
            more => {
                missing.set(more - 1);
                Err(io::Error::from_raw_os_error(libc::EMFILE))
            }
        };
        spares.open(Access::WithSpares, open).unwrap();
        assert_eq!(spares.0.lock().len(), COUNT);
        missing.set(3);
        spares.open(Access::WithSpares, open).unwrap();
        assert_eq!((missing.get(), spares.0.lock().len()), (0, COUNT));
        missing.set(COUNT + 1);
        assert!(spares.open(Access::WithSpares, open).is_err(), "the reserve has an end");
    }
}
