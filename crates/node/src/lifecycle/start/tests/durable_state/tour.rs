//! Fixed steps that leave every kind of durable state, which a few random cases may miss.

use posthouse_model::ids::backlog_of;

use super::found::Message;
use super::*;

/// Publishes to every queue, and ends deliveries in every way.
fn tour() -> Vec<Step> {
    let mut steps = vec![Step::PublishLater { count: 2, is_due: false }];
    steps.push(Step::PublishLater { count: 1, is_due: true });
    for queue in 0..queues().len() {
        // The kinds differ in priority, group, value and publisher; 22 has a delivery time.
        for kind in [2, 8, 17, 22, 28, 2] {
            steps.push(Step::Publish { to: (queue, queue), count: 1, kind, is_large: kind == 17 });
        }
        if queues()[queue].0 == STREAM {
            steps.push(Step::Read { count: 2, outcome: Outcome::Settled });
            continue;
        }
        for how in [How::Acknowledged, How::Rejected, How::Returned(Return::Failed)] {
            steps.push(Step::Get { queue, count: 1, no_ack: false });
            steps.push(Step::End { nth: 0, count: 1, how });
        }
    }
    steps
}

fn toured() -> World {
    let mut world = World::new();
    tour().iter().for_each(|step| world.take_step(step));
    world
}

#[test]
fn log_replay_reproduces_every_kind_of_durable_state() {
    let all = toured().compare();
    let has = |name: &str, wanted: fn(&Message) -> bool| all[name].messages.values().any(wanted);
    for name in queues().into_iter().map(|(name, _)| name).chain([posthouse_vhosts::schedule::QUEUE_NAME]) {
        assert!(!all[name].messages.is_empty(), "{name}");
    }
    assert!(has("quorum", |message| message.attempts.failed > 0));
    for name in ["delayed", "backlogs"] {
        assert!(has(name, |message| message.delayed_until_ms.is_some()), "{name}");
        assert!(has(name, |message| message.delivered_from_ms.is_some()), "{name}");
    }
    assert!(all["backlogs"].messages.keys().any(|seq| backlog_of(*seq) > 0));
    for name in ["unique", "numbered", STREAM] {
        assert!(!all[name].notes.is_empty(), "{name}");
    }
}

#[test]
fn queues_of_every_kind_continue_from_a_truncated_log() {
    let mut world = toured();
    for thousandths in [930, 610, 270] {
        world.cut(thousandths);
        world.compare();
        tour().iter().for_each(|step| world.take_step(step));
        world.compare();
    }
}
