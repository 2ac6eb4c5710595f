//! A replica's interaction with its group's witness; see [`super::super::failover`] for the rules.
//! During a reassignment there may be two witnesses, one among the old voters and one among the
//! new.

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::super::{is_witness, membership};
use super::RaftGroup;

impl RaftGroup {
    pub fn has_witness(&self) -> bool {
        let conf = &self.membership().conf;
        let mut voters = conf.voters.iter().chain(&conf.voters_outgoing);
        voters.any(|id| is_witness(*id))
    }

    /// Determines which replicas are unavailable. Call it at each tick.
    pub(super) fn assess_replicas(&mut self) {
        if !self.has_witness() {
            self.failover.tick(&[]);
            return;
        }
        let raft = &self.raw.raft;
        let mut others = membership::voters(&self.membership().conf);
        others.retain(|id| *id != raft.id && !is_witness(*id));
        self.failover.tick(&others);
        if !self.is_leader() {
            return;
        }
        let matched = |id| raft.prs().get(id).map_or(0, |progress| progress.matched);
        self.failover.assess(raft.raft_log.last_index(), matched);
        if self.failover.is_in_doubt() {
            self.call_witnesses();
        }
        self.ask_witnesses();
    }

    /// Updates the failover state after Raft has processed a message from `from`.
    pub(super) fn heard_for_failover(&mut self, from: u64) {
        match is_witness(from) {
            true => self.failover.heard_witness(),
            false => self.failover.heard(from),
        }
        self.ask_witnesses();
    }

    /// Asks the witnesses to acknowledge further entries, if the failover rules require it.
    pub(super) fn ask_witnesses(&mut self) {
        let leads = |(term, _): &_| *term == self.term() && self.is_leader();
        let Some((_, term_start)) = self.term_start.filter(leads) else {
            return;
        };
        let members = self.raw.raft.prs();
        let held = members
            .iter()
            .filter(|(id, _)| !is_witness(**id) && members.conf().voters().contains(**id))
            .map(|(id, progress)| (*id, progress.matched));
        if self.failover.advance(held, term_start.0) {
            self.call_witnesses();
        }
    }

    /// Sends the witnesses an immediate heartbeat.
    fn call_witnesses(&mut self) {
        let voters = membership::voters(&self.membership().conf);
        let raft = &mut self.raw.raft;
        for to in voters.into_iter().filter(|id| is_witness(*id)) {
            let heartbeat = Message {
                msg_type: MessageType::MsgHeartbeat,
                to,
                from: raft.id,
                term: raft.term,
                ..Message::default()
            };
            raft.msgs.push(heartbeat);
        }
    }

    /// Keeps records away from witnesses, and names in their heartbeats the entry that they have
    /// yet to acknowledge.
    pub(super) fn address_witnesses(&mut self, messages: &mut Vec<Message>) {
        let asked = self.failover.asked();
        let raft = &mut self.raw.raft;
        messages.retain_mut(|message| {
            if !is_witness(message.to) {
                return true;
            }
            let term = raft.term;
            let Some(progress) = raft.mut_prs().get_mut(message.to) else {
                return false;
            };
            // Keep the witness in the `Snapshot` state for ever. In that state, Raft reads no
            // entries for it but still counts its acknowledgements.
            progress.state = ProgressState::Snapshot;
            progress.pending_snapshot = u64::MAX;
            match message.get_msg_type() {
                MessageType::MsgHeartbeat if message.term == term && progress.matched < asked => {
                    (message.log_term, message.index) = (term, asked);
                    true
                }
                MessageType::MsgAppend | MessageType::MsgSnapshot => false,
                _ => true,
            }
        });
    }
}
