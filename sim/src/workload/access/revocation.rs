//! A client that writes just before and after a guest loses the permission to write, or its password. The administrator
//! and the visitors seldom draw this order.

use super::administrator::{KafkaAdmin, change_guest};
use super::directory::{GuestChange, password};
use super::visitor::{Guest, Visitor};
use super::{Addresses, GUEST, administrator};
use crate::history::{AccessRule, AccessSetting, EventKind, Outcome, Permission};
use crate::workload::Signal;
use crate::world::{ClientWorld, Login};
use std::sync::Arc;
use std::time::Duration;

/// Time for a change to reach all nodes.
const SPREAD: Duration = Duration::from_millis(300);

/// Changes a guest step by step, and writes with its first password after each step. Sets `done` if all changes were
/// acknowledged.
pub async fn revoke(world: ClientWorld, bootstrap: Addresses, topic: Arc<str>, done: Signal) {
    // The directory numbers its guests from 1.
    let user: Arc<str> = format!("{GUEST}0").into();
    let guest = Guest { login: Login { user: user.clone(), password: password(&user, 1) }, password: 1 };
    let session = world.recorder.new_session();
    let sdk = world.logged_in_as(administrator()).sdk(&bootstrap.grpc).build();
    let sdk = sdk.expect("the options are usable");
    let mut kafka = KafkaAdmin::new(&world, &bootstrap.kafka);
    let mut visitor = Visitor::new(world.clone(), bootstrap, topic.clone());
    let may_write =
        |exists| AccessSetting::Rule(AccessRule { right: Permission::Write, allows: true }, exists);
    let new_password = |number| AccessSetting::Password(Some(number));
    for setting in [new_password(1), may_write(true), may_write(false), may_write(true), new_password(2)] {
        let change = GuestChange { user: user.clone(), settings: vec![setting] };
        if change_guest(&world, session, &sdk, &mut kafka, &topic, change).await != Outcome::Acknowledged(())
        {
            return;
        }
        tokio::time::sleep(SPREAD).await;
        visitor.ask_sdk(guest.clone(), Permission::Write).await;
    }
    visitor.leave().await;
    world.recorder.record(&world.name, EventKind::Gone { session });
    done.set();
}
