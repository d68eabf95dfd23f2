//! The state machine, without servers.

use std::path::Path;

use bequest::durable::{Durable, DurableStateMachine};
use bequest::testkit::{Cluster, check_state_machine};
use bequest_queue::queue::{Answer, Command, Queue};

use crate::deployment::until;

fn open(dir: &Path) -> Durable<Queue> {
    Durable::new(Queue::open(&dir.join("queue.redb")).unwrap(), dir)
}

#[test]
fn the_queue_keeps_the_contract_of_a_state_machine() {
    let commands = [Command::Push("a".into()), Command::Push("b".into()), Command::Take(5), Command::Ack((5, 1))];
    let commands = commands.map(|command| Durable::<Queue>::encode_command(&command).unwrap());
    let queries = [Durable::<Queue>::encode_query(&()).unwrap()];
    assert!(check_state_machine(open, &commands, &queries).unwrap().is_durable);
}

#[tokio::test]
async fn a_job_returns_unless_it_is_acknowledged_in_time() {
    let cluster = Cluster::builder(|_, dir| open(dir)).start().await.unwrap();
    let queue = cluster.durable_client(2).unwrap();
    let send = async |command| queue.propose(command).await.unwrap().answer;
    assert!(matches!(send(Command::Push("x".repeat(1025))).await, Answer::Refused(_)));
    assert_eq!(send(Command::Push("mail".into())).await, Answer::Done);
    let Answer::Job(expired, _) = send(Command::Take(50)).await else { panic!("no job") };
    until("the job's return", async || queue.read(()).await.ok().filter(|counts| *counts == (1, 0)).ok_or(())).await;
    let Answer::Job(receipt, job) = send(Command::Take(u64::MAX)).await else { panic!("no job") };
    assert_eq!(job, "mail");
    assert_eq!(send(Command::Take(50)).await, Answer::NotFound);
    assert_eq!(send(Command::Ack(expired)).await, Answer::NotFound);
    assert_eq!(send(Command::Ack(receipt)).await, Answer::Done);
    assert_eq!(queue.read(()).await, Ok((0, 0)));
}

#[test]
fn a_flipped_bit_in_a_job_does_not_pass_as_a_sound_copy() {
    let dir = tempfile::tempdir().unwrap();
    let mut queue = Queue::open(&dir.path().join("queue.redb")).unwrap();
    queue.apply(1, Command::Push("a precious job".into()), bequest::Stamp::new(std::time::UNIX_EPOCH, 0)).unwrap();
    queue.commit(&[]).unwrap();
    let copy = dir.path().join("copy");
    queue.snapshot(copy.clone()).unwrap()().unwrap();
    let mut bytes = std::fs::read(&copy).unwrap();
    Queue::verify_copy(&copy).expect("the control is sound");
    let at = bytes.windows(8).position(|window| window == b"precious").unwrap();
    bytes[at] ^= 1;
    std::fs::write(&copy, bytes).unwrap();
    // A copy that redb has rolled back has older rows, which the library refuses.
    let counts = Queue::verify_copy(&copy).and_then(|()| queue.open_copy(&copy)?.query(()));
    assert_ne!(counts.ok(), Some((1, 0)));
}
