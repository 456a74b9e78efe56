//! `Groups::poll_notification`.

use raft_core::replica::{Notification, Replica};

use super::world::World;

#[test]
fn a_host_returns_the_notifications_of_a_replica_but_schedules_its_tasks_itself() {
    let mut world = World::with(1, |_, program| program.defers_calls = true).with_groups(1, &[1]);
    assert_eq!(world.write(1, 1, 7), Ok(1));
    let id = world.id(1, 1);
    world.request(1, 1, |replica, _, _| replica.export());
    assert!(world.groups(1).replica(id).is_some_and(Replica::has_calls));
    assert!(world.groups_mut(1).poll_notification(id).is_none());

    world.run(10);
    let found = world.groups_mut(1).poll_notification(id);
    assert!(
        matches!(found, Some(Notification::Exported(Ok(_)))),
        "{found:?}"
    );

    assert_eq!(world.delete(1, 1, true), Ok(()));
    assert!(world.groups_mut(1).poll_notification(id).is_none());
}
