//! Commands and snapshots of a typed state machine.

use bequest::unstable::apply::Applier;
use bequest::unstable::command::Command;
use bequest::unstable::replica::Apply;
use bequest::{MachineError, Restore, Snapshot, StateMachine, Typed, TypedStateMachine};
use bequest_recovery::entry::Entry;
use bytes::Bytes;
use serde_json::{Value, json};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Register(Value);

impl TypedStateMachine for Register {
    type Command = Value;
    type Answer = ();
    type Query = ();
    type QueryAnswer = Value;

    fn apply(&mut self, value: Value) {
        self.0 = value;
    }

    fn query(&self, (): ()) -> Value {
        self.0.clone()
    }
}

type Machine = Typed<Register>;

/// Answers with the command, so that any bytes reach the digest of typed answers.
struct Echo;

impl StateMachine for Echo {
    fn apply(&mut self, _: u64, command: &Bytes) -> Bytes {
        command.clone()
    }

    fn query(&self, _: &[u8]) -> Result<Bytes, MachineError> {
        Err(MachineError::new("no state"))
    }

    fn snapshot(&mut self) -> Result<Box<dyn Snapshot>, MachineError> {
        Err(MachineError::new("no state"))
    }

    fn restore(&mut self) -> Result<Box<dyn Restore + '_>, MachineError> {
        Err(MachineError::new("no state"))
    }
}

fn has_digest(answer: &[u8]) -> bool {
    let mut applier = Applier::recover(Box::new(Echo)).expect("an empty state");
    applier.record_digests();
    let entry = Entry { index: 1, data: Command::Plain(answer.to_vec().into()).encode(), ..Entry::default() };
    applier.apply(vec![Apply { entry, token: None }]).is_ok() && applier.take_digests(1).is_some()
}

/// Any value that is accepted as a command must survive a snapshot unchanged.
pub fn typed(data: &[u8]) -> bool {
    assert!(has_digest(data));
    let Ok(value) = Machine::decode_command(data) else { return false };
    let Ok(command) = Machine::encode_command(&value) else { return false };
    let (mut source, mut target) = (Machine::default(), Machine::default());
    source.try_apply(1, &command).expect("applies");
    let mut restore = target.restore().expect("begins");
    source.snapshot().expect("a view").write_to(&mut |chunk| restore.write(chunk)).expect("copies");
    restore.finish(1, &[]).expect("complete");
    let answer = target.query(&Machine::encode_query(&()).expect("encodes")).expect("answers");
    assert_eq!(Machine::decode_query_answer(&answer), Ok(value));
    true
}

/// A valid command and a truncated one.
pub fn typed_seeds() -> Vec<Vec<u8>> {
    let command: Bytes = Machine::encode_command(&json!({"a": [null, true, -1, 0.1, "text"]})).expect("encodes");
    vec![command.to_vec(), command[..9].to_vec()]
}
