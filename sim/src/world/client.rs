//! A client's process: asynchronous code around the ordinary SDK, which runs again after every restart.

use super::Recorder;
use crate::clock::WallClock;
use crate::hosts::Software;
use crate::life::Life;
use crate::net::{Connections, Net};
use crate::network::Interface;
use crate::seeds::Seed;
use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use std::rc::Rc;
use std::sync::Arc;

/// Code that a client runs from each start on.
pub type ClientSoftware = Arc<dyn Fn(ClientWorld) -> LocalBoxFuture<'static, ()>>;

/// Boxes the code of a client.
pub fn software(code: impl AsyncFn(ClientWorld) + 'static) -> ClientSoftware {
    let code = Arc::new(code);
    Arc::new(move |world| {
        let code = code.clone();
        Box::pin(async move { code(world).await })
    })
}

/// User and password of a client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Login {
    pub user: Arc<str>,
    pub password: Arc<str>,
}

/// Access of a client's code to the simulated world.
#[derive(Clone, Debug)]
pub struct ClientWorld {
    /// Name in the network and in the trace.
    pub name: Arc<str>,
    /// Number of this start, from 1.
    pub life: u64,
    pub seed: Seed,
    pub net: Net,
    pub clock: WallClock,
    pub recorder: Recorder,
    /// `None` in a cluster without logins.
    pub login: Option<Login>,
}

impl ClientWorld {
    /// Builder for an SDK client on this world's network, clock and randomness.
    pub fn sdk(&self, bootstrap: &str) -> strandline_client::ClientBuilder {
        let clock = self.clock.clone();
        let recorder = self.recorder.clone();
        let builder = strandline_client::Client::builder()
            .bootstrap(bootstrap)
            .client_id(&*self.name)
            .connector(self.net.connector())
            .seed(self.seed.fork("sdk").value())
            .clock(Arc::new(move || clock.read_ms(recorder.now_us())));
        match &self.login {
            Some(Login { user, password }) => {
                builder.credentials(strandline_client::Credentials::password(&**user, &**password))
            }
            None => builder,
        }
    }

    /// The same client with another login.
    pub fn logged_in_as(&self, login: Login) -> ClientWorld {
        ClientWorld { login: Some(login), ..self.clone() }
    }
}

pub struct ClientHost {
    name: Arc<str>,
    software: ClientSoftware,
    seed: Seed,
    recorder: Recorder,
    login: Option<Login>,
    clock: WallClock,
    connections: Connections,
    interface: Interface,
    /// Number of the current life, from 1, and that life.
    current: Arc<Mutex<(u64, Life)>>,
}

impl std::fmt::Debug for ClientHost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ClientHost({})", self.name)
    }
}

impl ClientHost {
    pub(super) fn new(
        name: &str,
        interface: Interface,
        software: ClientSoftware,
        seed: Seed,
        recorder: Recorder,
        login: Option<Login>,
    ) -> ClientHost {
        ClientHost {
            name: Arc::from(name),
            software,
            seed,
            recorder,
            login,
            clock: WallClock::default(),
            connections: Connections::default(),
            interface,
            current: Arc::new(Mutex::new((1, Life::default()))),
        }
    }

    pub fn clock(&self) -> &WallClock {
        &self.clock
    }

    pub fn connections(&self) -> &Connections {
        &self.connections
    }

    pub fn is_up(&self) -> bool {
        !self.current.lock().1.is_over()
    }

    pub(super) fn end_life(&mut self) {
        self.current.lock().1.end("killed");
    }

    pub(super) fn begin_life(&mut self) {
        let mut current = self.current.lock();
        *current = (current.0 + 1, Life::default());
    }

    pub(super) fn software(&self) -> Software {
        let name = self.name.clone();
        let software = self.software.clone();
        let seed = self.seed;
        let recorder = self.recorder.clone();
        let clock = self.clock.clone();
        let current = self.current.clone();
        let interface = self.interface.clone();
        let connections = self.connections.clone();
        let login = self.login.clone();
        Rc::new(move || {
            let (number, life) = current.lock().clone();
            let host = name.clone();
            let trace = recorder.trace.clone();
            let world = ClientWorld {
                name: name.clone(),
                life: number,
                seed: seed.nth(number),
                net: Net::new(host, interface.clone(), life, trace, connections.clone()),
                clock: clock.clone(),
                recorder: recorder.clone(),
                login: login.clone(),
            };
            software(world)
        })
    }
}
