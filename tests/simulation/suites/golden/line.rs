//! The lines of a transcript, and how they are condensed.

/// Decides when an input is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Importance {
    /// Shown only if an effect has no other cause.
    Low,
    /// Shown if the step has an effect.
    Normal,
    /// Always shown.
    High,
}

/// The description of one effect.
#[derive(Debug)]
pub struct EffectText {
    pub words: String,
    pub read: bool,
    /// The effect is a poll that found nothing new, and is not shown.
    pub dropped: bool,
}

/// One step of a core, or one event outside the cores.
#[derive(Debug, Default)]
pub struct Line {
    pub who: String,
    pub causes: Vec<(Importance, String)>,
    pub effect_texts: Vec<EffectText>,
    pub dropped: bool,
}

/// Adds a cause unless it is already listed.
pub fn push_once(list: &mut Vec<(Importance, String)>, cause: (Importance, String)) {
    if !list.contains(&cause) {
        list.push(cause);
    }
}

/// Merges consecutive messages from or to the same peer.
fn merged<'a>(all: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut list: Vec<String> = Vec::new();
    let mut before = "";
    for words in all {
        let head: usize = words.split_inclusive(' ').take(2).map(str::len).sum();
        let (head, rest) = words.split_at(head);
        let talk = head.starts_with("tell ") || head.ends_with("says ");
        match list.last_mut() {
            Some(last) if talk && head == before => last.push_str(&format!("; {rest}")),
            _ => list.push(words.to_owned()),
        }
        before = head;
    }
    list
}

/// Replaces the repetitions of a sequence of lines with their number.
fn folded(text: &[String]) -> Vec<String> {
    let mut list = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.first() {
        let times = |length: usize| rest.chunks_exact(length).take_while(|chunk| *chunk == &rest[..length]).count();
        match (1..=6).filter(|length| *length <= rest.len()).find(|length| times(*length) > 2) {
            Some(length) => {
                let more = times(length) - 1;
                list.extend_from_slice(&rest[..length]);
                list.push(format!("..  the last {length} lines {more} times more"));
                rest = &rest[length * (more + 1)..];
            }
            None => {
                list.push(first.clone());
                rest = &rest[1..];
            }
        }
    }
    list
}

impl Line {
    fn shown(&self) -> impl Iterator<Item = &EffectText> {
        self.effect_texts.iter().filter(|effect_text| !effect_text.dropped)
    }

    fn least(&self) -> Importance {
        let highest = self.causes.iter().map(|(importance, _)| *importance).max().unwrap_or(Importance::Low);
        match self.shown().next() {
            None => Importance::High,
            Some(_) => highest.min(Importance::Normal),
        }
    }

    /// Whether the step does nothing but read.
    pub fn only_reads(&self) -> bool {
        !self.dropped
            && self.shown().count() > 0
            && self.shown().all(|effect_text| effect_text.read)
            && self.causes.iter().all(|(importance, _)| *importance != Importance::High)
    }

    /// Formats the line, or returns `None` if it has nothing to show.
    pub fn text(&self) -> Option<String> {
        let least = self.least();
        let causes = self.causes.iter().filter(|(importance, _)| *importance >= least).map(|(_, words)| words.as_str());
        let causes = merged(causes);
        let mut effect_texts: Vec<String> = Vec::new();
        let mut reading = false;
        for effect_text in self.shown() {
            effect_texts.push(if effect_text.read && !reading {
                format!("read {}", effect_text.words)
            } else {
                effect_text.words.clone()
            });
            reading = effect_text.read;
        }
        let effect_texts = merged(effect_texts.iter().map(String::as_str));
        match (self.dropped, causes.is_empty(), effect_texts.is_empty()) {
            (true, ..) | (_, true, true) => None,
            (_, _, true) => Some(format!("{}  {}", self.who, causes.join(", "))),
            (_, true, _) => Some(format!("{}  -> {}", self.who, effect_texts.join(", "))),
            _ => Some(format!("{}  {} -> {}", self.who, causes.join(", "), effect_texts.join(", "))),
        }
    }
}

/// Formats a sequence of lines.
pub fn render(lines: &[Line]) -> Vec<String> {
    let mut text: Vec<String> = Vec::new();
    let mut lines = lines.iter().peekable();
    while let Some(line) = lines.next() {
        if !line.only_reads() {
            text.extend(line.text());
            continue;
        }
        // Consecutive reads share one line, whatever responses arrive between them.
        let mut words: Vec<&str> = line.shown().map(|effect_text| effect_text.words.as_str()).collect();
        while let Some(next) =
            lines.next_if(|next| next.text().is_none() || (next.only_reads() && next.who == line.who))
        {
            words.extend(next.shown().filter(|_| !next.dropped).map(|effect_text| effect_text.words.as_str()));
        }
        text.push(format!("{}  -> read {}", line.who, words.join(", ")));
    }
    folded(&text)
}
