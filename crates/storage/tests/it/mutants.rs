//! Injects each known bug and requires a test to fail: `cargo test -p storage --features mutants`.

use sim::mutants::fails;
use sim::planted_bugs;
use storage::mutants::{Mutant, plant};

use crate::{crash, disk_matrix, failed_sync, full_disk};

planted_bugs! { Mutant with plant;
    m01_ack_before_sync: AckBeforeSync by fails(crash::power_loss_keeps_acknowledged_writes);
    m02_no_directory_sync: NoDirectorySync by fails(crash::power_loss_keeps_acknowledged_writes);
    m03_no_sync_on_open: NoSyncOnOpen by fails(crash::recovered_batch_survives_next_power_loss);
    m17_no_rewrite_on_open: NoRewriteOnOpen by fails(failed_sync::restart_after_failed_sync_keeps_later_writes);
    m04_retried_sync: RetriedSync by fails(full_disk::failed_sync_stops_log);
    m05_damage_cut: DamageCut by fails(disk_matrix::zeroed_middle_sector_is_corruption);
    m06_no_chain_check: NoChainCheck by fails(disk_matrix::misdirected_batch_is_detected);
    m07_payload_unchecked: PayloadUnchecked by fails(disk_matrix::bit_flip_after_open_is_not_served);
    m08_kept_dropped: KeptDropped by fails(crash::power_loss_keeps_acknowledged_writes);
    m14_reset_drops_kept: ResetDropsKept by fails(crash::power_loss_keeps_acknowledged_writes);
    m15_filling_forgotten: FillingForgotten by fails(crash::power_loss_keeps_acknowledged_writes);
    m16_refill_no_split: RefillNoSplit by fails(crash::power_loss_keeps_acknowledged_writes);
    m09_compact_one_more: CompactOneMore by fails(crash::power_loss_keeps_acknowledged_writes);
    m10_move_not_logged: MoveNotLogged by fails(crash::power_loss_keeps_acknowledged_writes);
    m11_no_split: NoSplit by fails(crash::power_loss_keeps_acknowledged_writes);
    m12_no_reserve: NoReserve by fails(full_disk::full_disk_accepts_only_space_reclaiming_writes);
    m13_no_confirm: NoConfirm by fails(disk_matrix::bit_flip_in_confirmed_log_is_not_torn_tail);
}
