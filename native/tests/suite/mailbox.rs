//! When the mailbox wakes the application, and what the links take without it. The tests drive the hosts and the clock.

use crate::common::*;
use flotta_native::fast_path::answers::{Answer, ClientCall, Plan};
use flotta_native::fast_path::gets::FastPathGets;
use flotta_native::fast_path::host::{Command, Mailbox, Out};
use flotta_native::kv::entry::Write;
use flotta_native::raft::clock::Clock;
use flotta_native::raft::error::Fatal;
use flotta_native::raft::mailbox::Links;
use flotta_native::raft::options::Options;
use flotta_native::raft::out::{Applied, Payload, Reason, RoleChange};
use flotta_native::raft::wire::{decode, Outbound};
use raft::eraftpb::MessageType;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const NEVER_MS: u64 = 3_600_000;

fn mailbox(apply_delay_ms: u64) -> Mailbox {
    Mailbox::new(&Options { apply_delay_ms, ..options(1) }, Clock::System).unwrap()
}

fn proposed(request: u64) -> Out {
    let mut out = Out::default();
    let payload = Payload::Normal(b"x".to_vec().into());
    out.apply(Applied { group: GROUP, index: request, term: 1, request, payload });
    out.want(GROUP);
    out
}

#[test]
fn waiter_gets_its_entry_without_a_wakeup() {
    let mailbox = Arc::new(mailbox(0));
    for request in 1..200 {
        let other = mailbox.clone();
        let host = std::thread::spawn(move || other.publish(&mut proposed(request)));
        let taken = mailbox.take_lone_entry(Duration::from_secs(10)).unwrap();
        assert_eq!((taken.request, taken.payload), (request, Payload::Normal(b"x".to_vec().into())));
        host.join().unwrap();
        assert!(mailbox.poll().unwrap().is_empty());
    }
    // An entry that came before the wait began has woken the application.
    assert!(mailbox.wakes.get() < 199, "woken {} times", mailbox.wakes.get());
}

#[test]
fn late_or_accompanied_entry_is_left_for_poll() {
    let mailbox = mailbox(0);
    assert_eq!(mailbox.take_lone_entry(Duration::from_millis(1)), None);
    mailbox.publish(&mut proposed(1));
    assert_eq!(mailbox.wakes.get(), 1);
    assert_eq!(mailbox.take_lone_entry(Duration::ZERO).map(|taken| taken.request), Some(1));

    let mut both = proposed(2);
    both.event(GROUP, "news", 0, "");
    mailbox.publish(&mut both);
    assert_eq!(mailbox.take_lone_entry(Duration::from_secs(10)), None);
    let out = mailbox.poll().unwrap();
    assert_eq!((out.applies.len(), out.events.len()), (1, 1));

    // This entry was not proposed here.
    mailbox.publish(&mut proposed(0));
    assert_eq!(mailbox.take_lone_entry(Duration::from_secs(10)), None);
    assert_eq!(mailbox.poll().unwrap().applies.len(), 1);
}

#[test]
fn other_output_wakes_the_application_during_a_wait() {
    let mailbox = Arc::new(mailbox(0));
    let other = mailbox.clone();
    let host = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(20));
        let mut out = Out::default();
        out.event(GROUP, "news", 0, "");
        other.publish(&mut out);
    });
    assert_eq!(mailbox.take_lone_entry(Duration::from_secs(10)), None);
    host.join().unwrap();
    assert_eq!((mailbox.wakes.get(), mailbox.poll().unwrap().events.len()), (1, 1));
}

/// Deliver messages until there are none. Other output of the watched node goes into its mailbox.
fn settle_through(cluster: &mut Cluster, watched: u32, mailbox: &Mailbox) {
    settle_but(cluster, watched, mailbox, |_| false);
}

/// As `settle_through`, but messages of one kind to the watched node are lost.
fn settle_but(cluster: &mut Cluster, watched: u32, mailbox: &Mailbox, lost: fn(MessageType) -> bool) {
    loop {
        let mut frames = Vec::new();
        for node in 1..=3 {
            let host = cluster.host(node);
            host.drive(&mut |_| ()).unwrap();
            let mut out = std::mem::take(host.out());
            frames.extend(out.messages.take());
            if node == watched {
                mailbox.publish(&mut out);
            }
        }
        if frames.is_empty() {
            return;
        }
        for (to, frame) in frames {
            let inbound = decode(&frame.into(), to).unwrap();
            for (group, message) in inbound.messages {
                if to != watched || !lost(message.get_msg_type()) {
                    let alone = Outbound::single(inbound.from_node, group, &message);
                    cluster.host(to).step(&alone.into());
                }
            }
        }
    }
}

fn propose(cluster: &mut Cluster, leader: u32, request: u64) {
    cluster.host(leader).propose(vec![(GROUP, request, b"x".to_vec().into(), None)]);
}

#[test]
fn only_follower_applies_are_delayed() {
    let (mut cluster, leader) = trio();
    let follower = others(leader)[0];
    for (node, wakes) in [(leader, 1), (follower, 0)] {
        let mailbox = mailbox(NEVER_MS);
        propose(&mut cluster, leader, 7);
        settle_through(&mut cluster, node, &mailbox);
        assert_eq!(mailbox.wakes.get(), wakes, "node {node}");
        assert_eq!(mailbox.poll().unwrap().applies.len(), wakes as usize, "node {node}");
        assert_eq!(mailbox.salvage().applies.len(), 1 - wakes as usize, "node {node}");
    }
    let at_once = mailbox(0);
    propose(&mut cluster, leader, 8);
    settle_through(&mut cluster, follower, &at_once);
    assert_eq!(at_once.wakes.get(), 1);
}

#[test]
fn awaited_entry_skips_the_delay_once() {
    let (mut cluster, leader) = trio();
    let follower = others(leader)[0];
    let mailbox = mailbox(NEVER_MS);
    let mut applied = |request| {
        propose(&mut cluster, leader, request);
        settle_through(&mut cluster, follower, &mailbox);
        mailbox.poll().unwrap().applies.len()
    };
    assert_eq!(applied(7), 0);
    assert!(mailbox.want_next(GROUP), "one waits already");
    assert_eq!(mailbox.poll().unwrap().applies.len(), 1);
    assert!(!mailbox.want_next(GROUP));
    assert_eq!([applied(8), applied(9)], [1, 0]);
    assert_eq!(mailbox.wakes.get(), 1);
}

/// A plain write whose proposer has seen the shard at an index.
fn write(cluster: &mut Cluster, leader: u32, request: u64, applied: u64) {
    let payload = Write { epoch: 1, key: b"key", value: b"value", ..Write::default() }.entry(0);
    let link = 5;
    let group_ms = 0;
    let revision_base = 0;
    let time_ms = 0;
    let plan = Plan {
        link,
        applied,
        unlocked: applied,
        group_ms,
        revision_base,
        time_ms,
        shard_id: b"s".to_vec(),
        stored_ids: Default::default(),
    };
    let asked = ClientCall { plan: Arc::new(plan), call: request };
    cluster.host(leader).propose(vec![(GROUP, request, payload.into(), Some(asked))]);
}

#[test]
fn host_answers_a_write_before_it_is_applied() {
    let (mut cluster, leader) = trio();
    let mailbox = mailbox(NEVER_MS);
    let links = Arc::new(Taking::default());
    mailbox.set_links(Some(links.clone()));
    let last = cluster.host(leader).status(None)[0].last_index;
    write(&mut cluster, leader, 7, last);
    settle_through(&mut cluster, leader, &mailbox);
    let answers = std::mem::take(&mut *links.answers.lock().unwrap());
    assert_eq!(answers.iter().map(|answer| answer.link).collect::<Vec<_>>(), vec![5]);
    assert_eq!(mailbox.wakes.get(), 0, "no caller waits for the leader to apply it");
    // A read is about to start.
    assert!(mailbox.release(GROUP));
    let applied = mailbox.poll().unwrap().applies;
    assert!(!mailbox.release(GROUP));
    assert_eq!(applied.len(), 1);
    assert!(matches!(applied[0].payload, Payload::Answered(_)) && applied[0].request == 7);
    // What the proposer has not seen may have changed the shard.
    propose(&mut cluster, leader, 8);
    write(&mut cluster, leader, 9, last + 1);
    settle_through(&mut cluster, leader, &mailbox);
    assert!(links.answers.lock().unwrap().is_empty());
    let applied = mailbox.poll().unwrap().applies;
    assert!(applied.len() == 2 && applied.iter().all(|one| matches!(one.payload, Payload::Normal(_))));
    // It continues once the proposer has, and a change of leaders ends it again.
    write(&mut cluster, leader, 10, last + 2);
    settle_through(&mut cluster, leader, &mailbox);
    assert_eq!(std::mem::take(&mut *links.answers.lock().unwrap()).len(), 1);
}

#[test]
fn gets_are_released_once_a_quorum_confirms_the_leader() {
    let (mut cluster, leader) = trio();
    let mailbox = mailbox(NEVER_MS);
    let links = Arc::new(Taking::default());
    mailbox.set_links(Some(links.clone()));
    let read = |cluster: &mut Cluster, node: u32, link: u64| {
        cluster.host(node).read_direct(vec![FastPathGets::new(vec![GROUP], link)]);
    };
    let take_answers = || std::mem::take(&mut *links.answers.lock().unwrap());
    let last = cluster.host(leader).status(None)[0].last_index;
    read(&mut cluster, leader, 5);
    settle_but(&mut cluster, leader, &mailbox, |kind| kind == MessageType::MsgHeartbeatResponse);
    assert!(take_answers().is_empty(), "another one may lead by now");
    read(&mut cluster, leader, 6);
    for _ in 0..3 {
        cluster.host(leader).tick();
        settle_through(&mut cluster, leader, &mailbox);
    }
    let answers = take_answers();
    assert_eq!(answers.iter().map(|answer| answer.link).collect::<Vec<_>>(), vec![5, 6]);
    assert!(answers.iter().all(|answer| answer.frame.ends_with(&[0x10, last as u8])), "the index");
    // The host cannot answer these gets, so the application gets them.
    read(&mut cluster, leader, 7);
    settle_but(&mut cluster, leader, &mailbox, |kind| kind == MessageType::MsgHeartbeatResponse);
    (0..100).for_each(|_| cluster.host(leader).tick());
    settle_but(&mut cluster, leader, &mailbox, |_| true);
    let answers = take_answers();
    assert_eq!((answers.len(), answers[0].link, answers[0].frame.len()), (1, 7, 0));
    let follower = others(leader)[0];
    read(&mut cluster, follower, 8);
    settle_through(&mut cluster, follower, &mailbox);
    assert_eq!(
        take_answers().iter().map(|answer| (answer.link, answer.frame.len())).collect::<Vec<_>>(),
        vec![(8, 0)]
    );
}

#[test]
fn read_of_several_groups_needs_all_of_them() {
    let (mut cluster, leader) = trio();
    let mailbox = mailbox(NEVER_MS);
    let alone = GROUP + 1;
    let read = || FastPathGets::new(vec![alone, GROUP], 5);
    let answers =
        || -> Vec<_> { mailbox.poll().unwrap().answers.into_iter().map(|answer| answer.frame).collect() };
    cluster.host(leader).read_direct(vec![read()]);
    settle_through(&mut cluster, leader, &mailbox);
    assert_eq!(answers(), [read().without_barrier().frame]);
    cluster.host(leader).create_group(alone, replica(leader), &[replica(leader)]).unwrap().unwrap();
    cluster.host(leader).campaign(alone);
    cluster.put(leader, 1, b"x");
    cluster.settle();
    cluster.host(leader).read_direct(vec![read()]);
    settle_but(&mut cluster, leader, &mailbox, |_| true);
    assert!(answers().is_empty());
    cluster.host(leader).tick();
    settle_through(&mut cluster, leader, &mailbox);
    assert_eq!(answers(), [read().with_barrier(&[2, cluster.status(leader).committed]).frame]);
}

#[test]
fn follower_read_releases_delayed_entries() {
    let (mut cluster, leader) = trio();
    let follower = others(leader)[0];
    let mailbox = mailbox(NEVER_MS);
    propose(&mut cluster, leader, 7);
    settle_through(&mut cluster, follower, &mailbox);
    assert_eq!(mailbox.wakes.get(), 0);
    // The next entry is committed without this follower, and the read's index lies ahead of what it has.
    propose(&mut cluster, leader, 8);
    settle_but(&mut cluster, follower, &mailbox, |kind| kind == MessageType::MsgAppend);
    cluster.host(follower).read_index(vec![(GROUP, 99)]);
    settle_but(&mut cluster, follower, &mailbox, |kind| kind == MessageType::MsgAppend);
    let answered = mailbox.poll().unwrap();
    assert_eq!((mailbox.wakes.get(), answered.applies.len(), answered.reads.len()), (1, 1, 1));
    let (_, _, index) = answered.reads[0];
    assert_eq!(index, answered.applies[0].index + 1);
    // Now it arrives: a read waits for it.
    for _ in 0..3 {
        cluster.host(leader).tick();
        settle_through(&mut cluster, follower, &mailbox);
    }
    let applied = mailbox.poll().unwrap().applies;
    assert_eq!((mailbox.wakes.get(), applied.len(), applied[0].index), (2, 1, index));
    propose(&mut cluster, leader, 9);
    settle_through(&mut cluster, follower, &mailbox);
    assert_eq!(mailbox.wakes.get(), 2, "no caller waits for the next one");
}

#[test]
fn delayed_entries_are_released_by_count_or_time() {
    let (mut cluster, leader) = trio();
    let follower = others(leader)[0];
    let many = mailbox(NEVER_MS);
    for request in 0..5000 {
        propose(&mut cluster, leader, 1 + request);
    }
    settle_through(&mut cluster, follower, &many);
    assert_eq!(many.wakes.get(), 1);

    let soon = mailbox(1);
    propose(&mut cluster, leader, 6001);
    settle_through(&mut cluster, follower, &soon);
    assert_eq!(soon.wait(Instant::now() + Duration::from_millis(50)).unwrap().len(), 0);
    assert_eq!(soon.wakes.get(), 1);
    soon.poll().unwrap();
    assert_eq!(soon.wait(Instant::now() + Duration::from_millis(5)).unwrap().len(), 0);
    assert_eq!(soon.wakes.get(), 1, "once is enough");
}

fn entry(group: u64, index: u64, request: u64) -> Applied {
    Applied { group, index, term: 1, request, payload: Payload::Normal(b"x".to_vec().into()) }
}

fn publish(mailbox: &Mailbox, fill: impl FnOnce(&mut Out)) {
    let mut out = Out::default();
    fill(&mut out);
    mailbox.publish(&mut out);
}

fn polled(mailbox: &Mailbox) -> Vec<(u64, u64)> {
    mailbox.poll().unwrap().applies.iter().map(|applied| (applied.group, applied.index)).collect()
}

#[test]
fn awaited_entry_releases_only_its_own_group_in_order() {
    let mailbox = mailbox(NEVER_MS);
    publish(&mailbox, |out| {
        for (group, index) in [(1, 5), (2, 8), (1, 6)] {
            out.apply(entry(group, index, 0));
        }
    });
    publish(&mailbox, |out| out.apply(entry(2, 9, 0)));
    assert_eq!((mailbox.wakes.get(), polled(&mailbox)), (0, vec![]));
    publish(&mailbox, |out| {
        out.apply(entry(3, 1, 77));
        out.apply(entry(1, 7, 78));
        out.apply(entry(1, 8, 0));
        out.apply(entry(2, 10, 0));
    });
    assert_eq!((mailbox.wakes.get(), polled(&mailbox)), (1, vec![(1, 5), (1, 6), (3, 1), (1, 7), (1, 8)]));
    publish(&mailbox, |out| out.event(0, "anything", 0, ""));
    assert_eq!(
        (mailbox.wakes.get(), polled(&mailbox)),
        (2, vec![]),
        "an event without a group releases nothing"
    );
    publish(&mailbox, |out| out.reads.push((2, 99, 9)));
    assert_eq!((mailbox.wakes.get(), polled(&mailbox)), (3, vec![(2, 8), (2, 9), (2, 10)]));
}

#[test]
fn any_output_of_a_group_releases_its_delayed_entries() {
    let say: [fn(&mut Out); 5] = [
        |out| out.event(4, "anything", 0, ""),
        |out| out.drop_one(4, 9, Reason::Lost, 0),
        |out| out.roles.push(RoleChange { group: 4, role: 0, term: 2, leader: 1 }),
        |out| out.snapshots_wanted.push((4, 3, 1)),
        |out| out.compactions_wanted.push((4, 3)),
    ];
    for what in say {
        let mailbox = mailbox(NEVER_MS);
        publish(&mailbox, |out| out.apply(entry(4, 3, 0)));
        publish(&mailbox, what);
        assert_eq!((mailbox.wakes.get(), polled(&mailbox)), (1, vec![(4, 3)]));
    }
}

#[test]
fn delayed_entries_count_as_backlog_and_flush_on_stop() {
    let mailbox = mailbox(NEVER_MS);
    publish(&mailbox, |out| out.apply(entry(1, 5, 0)));
    assert_eq!(mailbox.backlog_bytes(), entry(1, 5, 0).bytes());
    mailbox.fail(Fatal::Stopped);
    assert_eq!((polled(&mailbox), mailbox.backlog_bytes()), (vec![(1, 5)], 0));
    assert_eq!(mailbox.poll().err(), Some(Fatal::Stopped));
}

/// The kinds of messages that `node` sends until there are none. All are delivered.
fn sent_kinds(cluster: &mut Cluster, node: u32) -> Vec<MessageType> {
    let mut sent = Vec::new();
    loop {
        let mut frames = Vec::new();
        for each in 1..=3 {
            cluster.host(each).drive(&mut |_| ()).unwrap();
            for (to, frame) in std::mem::take(cluster.host(each).out()).messages.take() {
                if each == node {
                    sent.extend(
                        decode(&frame.clone().into(), to)
                            .unwrap()
                            .messages
                            .iter()
                            .map(|(_, sent)| sent.get_msg_type()),
                    );
                }
                frames.push((to, frame));
            }
        }
        if frames.is_empty() {
            return sent;
        }
        for (to, frame) in frames {
            cluster.host(to).step(&frame.into());
        }
    }
}

#[test]
fn commit_index_is_piggybacked_or_sent_on_time() {
    let (mut cluster, leader) = trio_with(|options| options.apply_delay_ms = 5);
    let committed = |cluster: &mut Cluster, node: u32| cluster.host(node).status(None)[0].committed;
    sent_kinds(&mut cluster, leader);
    let before = committed(&mut cluster, leader);
    for request in 1..=3 {
        propose(&mut cluster, leader, request);
        assert_eq!(
            sent_kinds(&mut cluster, leader),
            vec![MessageType::MsgAppend; 2],
            "entries, and nothing after"
        );
        assert_eq!(committed(&mut cluster, leader), before + request);
        for follower in others(leader) {
            assert_eq!(
                committed(&mut cluster, follower),
                before + request - 1,
                "it came with the next entry"
            );
        }
    }
    let now = Instant::now();
    let due = now + Duration::from_millis(5);
    cluster.host(leader).delay_commits(|| now);
    cluster.host(leader).delay_commits(|| due);
    assert_eq!(cluster.host(leader).commits_due_at(), Some(due), "the first news sets the time");
    cluster.host(leader).send_commits_if_due(due - Duration::from_micros(1));
    cluster.host(leader).tick();
    assert_eq!(sent_kinds(&mut cluster, leader), vec![], "it is not time");
    cluster.host(leader).send_commits_if_due(due);
    assert_eq!(sent_kinds(&mut cluster, leader), vec![MessageType::MsgHeartbeat; 2]);
    for follower in others(leader) {
        assert_eq!(committed(&mut cluster, follower), before + 3);
    }
    cluster.host(leader).delay_commits(|| due);
    assert_eq!(cluster.host(leader).commits_due_at(), None);
    cluster.host(leader).send_commits_if_due(due);
    assert_eq!(sent_kinds(&mut cluster, leader), vec![], "once is enough");
}

#[test]
fn manual_clock_releases_delayed_entries() {
    let clock = Clock::manual();
    clock.set_us(1_000);
    let mailbox = Mailbox::new(&Options { apply_delay_ms: 5, ..options(1) }, clock).unwrap();
    publish(&mailbox, |out| out.apply(entry(1, 5, 0)));
    assert_eq!(mailbox.due_at().and_then(|at| mailbox.clock.us_at(at)), Some(6_000));
    mailbox.clock.set_us(5_999);
    publish(&mailbox, |out| out.apply(entry(1, 6, 0)));
    assert_eq!(polled(&mailbox), vec![]);
    mailbox.clock.set_us(6_000);
    assert_eq!((polled(&mailbox), mailbox.due_at()), (vec![(1, 5), (1, 6)], None));
}

#[derive(Default)]
struct Taking {
    frames: Mutex<Vec<(u32, Vec<u8>)>>,
    answers: Mutex<Vec<Answer>>,
    ended: Mutex<Vec<Fatal>>,
}

impl Links<Answer> for Taking {
    fn carry(&self, messages: &mut Outbound) {
        self.frames.lock().unwrap().extend(messages.take_for(|node| node == 2));
    }

    fn answer(&self, answers: Vec<Answer>) {
        self.answers.lock().unwrap().extend(answers);
    }

    fn host_ended(&self, reason: &Fatal) {
        self.ended.lock().unwrap().push(reason.clone());
    }
}

#[test]
fn only_messages_without_a_link_wake_the_application() {
    let mut host = Cluster::new(3, &[1, 2, 3], |_| ());
    let mailbox = mailbox(0);
    let links = Arc::new(Taking::default());
    mailbox.set_links(Some(links.clone()));
    host.host(1).campaign(GROUP);
    host.host(1).drive(&mut |_| ()).unwrap();
    let mut out = std::mem::take(host.host(1).out());
    let mut messages = Out::default();
    messages.messages = std::mem::take(&mut out.messages);
    mailbox.publish(&mut messages);
    let carried = std::mem::take(&mut *links.frames.lock().unwrap());
    assert_eq!(carried.iter().map(|(node, _)| *node).collect::<Vec<_>>(), vec![2]);
    assert_eq!(decode(&carried[0].1.clone().into(), 2).unwrap().messages.len(), 1);
    assert_eq!(mailbox.wakes.get(), 1, "the third node has no link");
    assert_eq!(mailbox.take_messages_to(3).len(), 1);
    assert!(mailbox.poll().unwrap().is_empty());
    mailbox.publish(&mut Out::default());
    assert_eq!(mailbox.wakes.get(), 1);

    mailbox.fail(Fatal::Stopped);
    assert_eq!(*links.ended.lock().unwrap(), vec![Fatal::Stopped]);
    assert_eq!(mailbox.send(Command::Unreachable(2)), Err(Fatal::Stopped));
}

#[test]
fn leaders_beat_at_the_same_ticks_whenever_they_were_elected() {
    for elected_at in 0..4 {
        let mut cluster = Cluster::new(3, &[1, 2, 3], |options| options.in_step = true);
        let mut beats = Vec::new();
        for tick in 1..=12 {
            if tick == elected_at + 1 {
                cluster.host(1).campaign(GROUP);
                sent_kinds(&mut cluster, 1);
                assert_eq!(cluster.leader(), Some(1));
            }
            for node in 1..=3 {
                cluster.host(node).tick();
            }
            if sent_kinds(&mut cluster, 1).contains(&MessageType::MsgHeartbeat) {
                beats.push(tick);
            }
        }
        let first = beats[0];
        assert!(first <= elected_at + 3, "elected after tick {elected_at}, first beat {first}");
        assert_eq!(beats, (first..=12).step_by(2).collect::<Vec<_>>());
        assert_eq!(first % 2, 1, "elected after tick {elected_at}");
    }
}
