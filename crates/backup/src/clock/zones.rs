//! Finds the offset of a time from its zone: a number, an abbreviation, or a name of the tz database.
//!
//! Names are in lower case, and offsets are seconds east of UTC.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use chrono::{Local, NaiveDateTime, TimeZone as _};

const DATABASE: &str = "/usr/share/zoneinfo";
/// The hidden command that prints [`local_offsets`].
pub(crate) const OFFSETS_COMMAND: &str = "zone-offsets";

/// The abbreviations of the tz database, by their offset in minutes. CST and IST have several.
const ABBREVIATIONS: &[(i32, &str)] = &[
    (-600, "hst"),
    (-540, "akst hdt"),
    (-480, "akdt pst"),
    (-420, "mst pdt"),
    (-360, "cst mdt"),
    (-300, "cdt est"),
    (-240, "ast edt"),
    (-210, "nst"),
    (-180, "adt"),
    (-150, "ndt"),
    (0, "wet"),
    (60, "bst cet ist wat west"),
    (120, "cat cest eet ist sast"),
    (180, "eat eest idt msk"),
    (300, "pkt"),
    (330, "ist"),
    (420, "wib"),
    (480, "awst cst hkt wita"),
    (540, "jst kst wit"),
    (570, "acst"),
    (600, "aest chst"),
    (630, "acdt"),
    (660, "aedt"),
    (720, "nzst"),
    (780, "nzdt"),
];

/// The rules of time zones. A time has no offset if the clocks skip it, and two if they repeat it.
pub(super) trait Zones {
    fn local(&self, time: NaiveDateTime) -> Vec<i32>;

    fn is_local_abbreviation(&self, name: &str) -> bool;

    fn named(&self, name: &str, time: NaiveDateTime) -> Result<Vec<i32>, String>;
}

/// Returns the only offset that fits all of `names`, or without names that of the local zone.
pub(super) fn offset(
    zones: &dyn Zones,
    names: &[&str],
    time: NaiveDateTime,
) -> Result<i32, String> {
    let mut offsets = match names.first() {
        Some(name) => candidates(zones, name, time)?,
        None => zones.local(time),
    };
    for name in names.iter().skip(1) {
        let others = candidates(zones, name, time)?;
        offsets.retain(|offset| others.contains(offset));
    }
    let problem = match offsets[..] {
        [offset] => return Ok(offset),
        [] => "this time does not exist in its zone",
        _ => "this time is ambiguous, because the clocks change or several zones have this name",
    };
    Err(format!("{problem}; use an offset, such as +01:00"))
}

fn candidates(zones: &dyn Zones, name: &str, time: NaiveDateTime) -> Result<Vec<i32>, String> {
    if let Some(offset) = parse_offset(name) {
        return Ok(vec![offset]);
    }
    let mut offsets = Vec::new();
    for (minutes, abbreviations) in ABBREVIATIONS {
        if abbreviations.split(' ').any(|abbreviation| abbreviation == name) {
            offsets.push(minutes * 60);
        }
    }
    if offsets.is_empty() {
        return zones.named(name, time);
    }
    // This reads the output of `date` on the same machine, and rejects a winter zone in the summer.
    if zones.is_local_abbreviation(name) {
        let local = zones.local(time);
        offsets.retain(|offset| local.contains(offset));
    }
    Ok(offsets)
}

/// Parses forms such as `z`, `utc`, `+01`, `-0500` and `gmt+5:30`.
fn parse_offset(text: &str) -> Option<i32> {
    let text = text.strip_prefix("utc").or_else(|| text.strip_prefix("gmt")).unwrap_or(text);
    if matches!(text, "" | "z") {
        return Some(0);
    }
    let number = text.strip_prefix(['+', '-'])?;
    let (hours, minutes) = match number.split_once(':') {
        Some(parts) => parts,
        None if number.len() == 4 => number.split_at_checked(2)?,
        None => (number, "0"),
    };
    let hours = hours.parse::<u8>().ok().filter(|hours| *hours < 24)?;
    let minutes = minutes.parse::<u8>().ok().filter(|minutes| *minutes < 60)?;
    let seconds = 3600 * i32::from(hours) + 60 * i32::from(minutes);
    Some(if text.starts_with('-') { -seconds } else { seconds })
}

/// Returns the offsets of `time` in the zone of this process.
pub(crate) fn local_offsets(time: NaiveDateTime) -> Vec<i32> {
    let found = Local.offset_from_local_datetime(&time);
    let both = found.earliest().into_iter().chain(found.latest());
    let mut offsets: Vec<_> = both.map(|offset| offset.local_minus_utc()).collect();
    offsets.dedup();
    offsets
}

/// The zones of this machine.
pub(super) struct SystemZones;

impl Zones for SystemZones {
    fn local(&self, time: NaiveDateTime) -> Vec<i32> {
        local_offsets(time)
    }

    fn is_local_abbreviation(&self, name: &str) -> bool {
        let zone = std::env::var_os("TZ").unwrap_or_else(|| "/etc/localtime".into());
        let zone = zone.to_string_lossy();
        let file = Path::new(DATABASE).join(zone.trim_start_matches(':'));
        let content = fs::read(file).unwrap_or_default();
        // The last line of a zone's file is its rule in the syntax of `TZ` (RFC 8536, section 3.3).
        let content = String::from_utf8_lossy(&content);
        let rule = content.lines().next_back().unwrap_or(&zone);
        rule.split(|c: char| !c.is_ascii_alphabetic()).any(|word| word.eq_ignore_ascii_case(name))
    }

    fn named(&self, name: &str, time: NaiveDateTime) -> Result<Vec<i32>, String> {
        let Some(file) = find_zone(name) else {
            return Err(format!(
                "{DATABASE} has no time zone {name:?}; use an offset, such as +01:00"
            ));
        };
        offsets_in(&file, time).map_err(|error| format!("cannot read the zone {name:?}: {error:#}"))
    }
}

fn find_zone(name: &str) -> Option<PathBuf> {
    let mut path = PathBuf::from(DATABASE);
    for part in name.split('/') {
        let mut entries = fs::read_dir(&path).ok()?.flatten();
        path = entries.find(|entry| entry.file_name().eq_ignore_ascii_case(part))?.path();
    }
    fs::read(&path).ok()?.starts_with(b"TZif").then_some(path)
}

/// chrono reads only the zone in `TZ`, which a process cannot change safely, so a child converts the time.
fn offsets_in(zone_file: &Path, time: NaiveDateTime) -> anyhow::Result<Vec<i32>> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg(OFFSETS_COMMAND).arg(format!("{time:?}"));
    let output = command.env("TZ", zone_file).env_remove("QUARTET_SECRETS_DIR").output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(erased::from_json(&output.stdout)?)
}
