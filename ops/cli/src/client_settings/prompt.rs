//! Passwords from the terminal, without showing them.

use crate::exit::{Exit, Failure};
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsRawFd;

/// Longest line that is read as a password.
const LONGEST: usize = 4096;

/// Asks for a password. Returns `None` if there is no terminal. Standard input stays untouched, as it may hold
/// records.
pub fn password(question: &str) -> Result<Option<String>, Failure> {
    let Ok(mut terminal) = OpenOptions::new().read(true).write(true).open("/dev/tty") else {
        return Ok(None);
    };
    let failed = |error: io::Error| {
        Failure::new(Exit::Failure, format_args!("cannot read a password from the terminal: {error}"))
    };
    let quiet = NoEchoGuard::new(&terminal).map_err(failed)?;
    terminal.write_all(question.as_bytes()).map_err(failed)?;
    let line = read_line(&mut terminal);
    drop(quiet);
    let _ = terminal.write_all(b"\n");
    match line.map_err(failed)? {
        Some(line) => Ok(Some(line)),
        None => Err(Failure::interrupted("interrupted; nothing was done")),
    }
}

/// Takes the password for a user that is added or changed: from standard input if that is not a terminal, and
/// otherwise by asking twice.
pub fn new_password(user: &str) -> Result<String, Failure> {
    let stdin = io::stdin();
    let password = if stdin.is_terminal() {
        let missing = || Failure::usage("there is no terminal to ask for the password");
        let first = password(&format!("New password of {user}: "))?.ok_or_else(missing)?;
        let second = password("Again: ")?.ok_or_else(missing)?;
        if first != second {
            return Err(Failure::usage("the two passwords differ; nothing was changed"));
        }
        first
    } else {
        let mut text = String::new();
        let read = stdin.lock().take(LONGEST as u64).read_to_string(&mut text);
        read.map_err(|error| Failure::usage(format_args!("no password on standard input: {error}")))?;
        text.trim_end_matches(['\r', '\n']).to_owned()
    };
    match password.is_empty() {
        true => Err(Failure::usage("the password is empty; nothing was changed")
            .hint("type it when asked, pass it on standard input, or let --generate choose one")),
        false => Ok(password),
    }
}

/// Reads characters up to the end of the line. Returns `None` after Ctrl-C or Ctrl-D.
fn read_line(terminal: &mut File) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    let mut byte = [0];
    loop {
        if terminal.read(&mut byte)? == 0 {
            return Ok(None);
        }
        match byte[0] {
            b'\r' | b'\n' => break,
            3 | 4 => return Ok(None),
            // Backspace removes a whole character.
            8 | 127 => while line.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
            // Ctrl-U removes the line.
            21 => line.clear(),
            byte if line.len() < LONGEST => line.push(byte),
            _ => {}
        }
    }
    String::from_utf8(line).map(Some).map_err(|_| io::Error::other("it is not text in UTF-8"))
}

/// A terminal that neither shows what is typed nor turns Ctrl-C into a signal, which would leave it in this
/// state. It is restored when this is dropped.
struct NoEchoGuard {
    terminal: i32,
    before: libc::termios,
}

impl NoEchoGuard {
    fn new(terminal: &File) -> io::Result<Self> {
        let terminal = terminal.as_raw_fd();
        // SAFETY: the file is open, and the structure is filled by the call or not used.
        unsafe {
            let mut before = std::mem::zeroed::<libc::termios>();
            if libc::tcgetattr(terminal, &mut before) != 0 {
                return Err(io::Error::last_os_error());
            }
            let mut quiet = before;
            quiet.c_lflag &= !(libc::ECHO | libc::ICANON | libc::ISIG);
            if libc::tcsetattr(terminal, libc::TCSAFLUSH, &quiet) != 0 {
                return Err(io::Error::last_os_error());
            }
            Ok(NoEchoGuard { terminal, before })
        }
    }
}

impl Drop for NoEchoGuard {
    fn drop(&mut self) {
        // SAFETY: the terminal outlives this, and the settings are those that it had.
        unsafe {
            libc::tcsetattr(self.terminal, libc::TCSAFLUSH, &self.before);
        }
    }
}
