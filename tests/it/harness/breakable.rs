//! Brokers for tests that stop, freeze or block one. A start takes seconds of CPU, so tests take turns on a few.

use std::ops::{Deref, DerefMut};
use std::sync::{Condvar, LazyLock, Mutex};
use std::thread;

use super::rabbit::{Rabbit, RabbitOptions};

const BROKERS_MAX: usize = 4;

/// The brokers that no test is using. `None` stands for a broker that is not started yet.
static FREE: LazyLock<Mutex<Vec<Option<Rabbit>>>> =
    LazyLock::new(|| Mutex::new((0..BROKERS_MAX).map(|_| None).collect()));
static RETURNED: Condvar = Condvar::new();

/// A broker that one test has for itself.
pub struct Breakable(Option<Rabbit>);

/// Waits for a free broker. The test must leave it running, not frozen, and without an alarm.
pub fn breakable() -> Breakable {
    let free = RETURNED.wait_while(FREE.lock().unwrap(), |free| free.is_empty()).unwrap().pop();
    let mut taken = Breakable(free.flatten());
    taken.0.get_or_insert_with(|| Rabbit::start(&RabbitOptions::default()));
    taken.proposing_heartbeat(60)
}

impl Breakable {
    /// Sets the heartbeat interval that the broker proposes to new connections. 0 turns heartbeats off.
    pub fn proposing_heartbeat(self, seconds: u16) -> Breakable {
        self.eval(&format!("application:set_env(rabbit, heartbeat, {seconds})."));
        self
    }
}

impl Deref for Breakable {
    type Target = Rabbit;

    fn deref(&self) -> &Rabbit {
        self.0.as_ref().unwrap()
    }
}

impl DerefMut for Breakable {
    fn deref_mut(&mut self) -> &mut Rabbit {
        self.0.as_mut().unwrap()
    }
}

impl Drop for Breakable {
    fn drop(&mut self) {
        // A test that failed may have left the broker in any state.
        let rabbit = self.0.take().filter(|_| !thread::panicking());
        FREE.lock().unwrap().push(rabbit);
        RETURNED.notify_one();
    }
}
