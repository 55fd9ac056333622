//! Fails a test whose process has panicked. tokio and the product both catch the panics of tasks, so only the
//! panic hook sees them all.

use std::cell::Cell;
use std::panic::{set_hook, take_hook};
use std::sync::Once;

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Runs a step of a process, and panics if anything in it has.
pub fn forbid<T>(step: impl FnOnce() -> T) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = take_hook();
        set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            print(panic);
        }));
    });
    HAS_PANICKED.set(false);
    let output = step();
    assert!(!HAS_PANICKED.get(), "a task of a process has panicked; its message is above");
    output
}
