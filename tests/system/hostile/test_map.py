"""An index from each kind of bad external input to its tests, with a check that those tests exist.

tests/system/floods covers floods and slow senders. The other modules of this package cover misbehaving peers.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[2]

CALLS = {  # gRPC and HTTP/2 on the data, admin and replication ports
    "plaintext to a TLS port": ["security/test_diagnosis.py::test_plaintext_to_a_tls_port"],
    "TLS to a plaintext port": ["security/test_diagnosis.py::test_tls_to_a_plaintext_port"],
    "expired": ["security/test_diagnosis.py::test_certificate_that_expired_after_loading"],
    "not yet valid, and other bad files": ["security/test_files.py::test_each_invalid_file_raises_a_specific_error"],
    "wrong certificate name": ["security/test_diagnosis.py::test_server_with_another_name"],
    "wrong certificate authority": [
        "security/test_mutual.py::test_node_from_another_ca_cannot_join",
        "cli/test_tls_access.py::test_client_without_a_trusted_certificate_is_denied",
    ],
    "a client's certificate between nodes": ["security/test_mutual.py::test_only_node_certificates_may_replicate"],
    "10^4 idle connections, at every port, plaintext and TLS": ["system/floods/test_floods.py::test_idle_connections"],
    "slow-loris handshake": ["system/floods/test_floods.py::test_slow_handshake_is_disconnected"],
    "slow-loris body": ["system/floods/test_floods.py::test_slow_body_is_disconnected"],
    "ping flood": ["system/floods/test_floods.py::test_ping_flood"],
    "SETTINGS flood": ["system/floods/test_floods.py::test_settings_flood"],
    "RST_STREAM flood": ["system/floods/test_floods.py::test_rapid_resets"],
    "CONTINUATION flood": ["system/floods/test_floods.py::test_continuation_flood"],
    "HPACK bomb": ["system/floods/test_floods.py::test_hpack_bomb"],
    "stream never read, half-closed": ["system/floods/test_floods.py::test_unread_responses_are_ended"],
    "10^5 watches": ["system/floods/test_floods.py::test_watch_flood_is_bounded"],
    "authority header tricks": ["system/floods/test_floods.py::test_unusual_authority_header_is_harmless"],
    "pings, resets and headers at a node's port": [
        "transport/test_hostile.py::test_ping_flood",
        "transport/test_hostile.py::test_rapid_reset",
        "transport/test_hostile.py::test_endless_header_block",
    ],
    "idle and half-open connections at a node's port": [
        "transport/test_hostile.py::test_idle_and_half_open_connections"
    ],
    "metadata": [
        "service/test_hostile.py::test_requests_rejected_by_grpc_never_reach_the_node",
        "service/test_hostile.py::test_garbage_in_binary_metadata_does_no_harm",
        "transport/test_hostile.py::test_metadata_beyond_bounds",
    ],
    "compression bombs between nodes": ["transport/test_hostile.py::test_oversized_frame"],
    "an unknown method": [
        "service/test_hostile.py::test_requests_rejected_by_grpc_never_reach_the_node",
        "transport/test_hostile.py::test_unknown_method",
    ],
    "cancelled in the middle": [
        "service/test_streams.py::test_cancelled_stream_applies_only_the_batches_received",
        "transport/test_hostile.py::test_cancel_mid_stream",
    ],
    "never read": [
        "service/test_hostile.py::test_idle_or_unread_streams_do_not_block_other_calls",
        "service/test_streams.py::test_watch_that_is_never_read_is_ended",
        "transport/test_hostile.py::test_a_stream_never_read",
    ],
    "too many watches": ["service/test_streams.py::test_watches_are_bounded"],
    "a forged page token": ["service/test_streams.py::test_a_forged_cursor_is_refused"],
    "every bad request": [
        "service/test_hostile.py::test_every_bad_request_gets_its_error_and_changes_nothing",
        "service/test_hostile.py::test_every_bad_admin_request_gets_its_error",
    ],
}

OPERATORS = {  # files, directories, settings, certificates, logs
    "names like paths in keys and buckets": ["cli/test_paths.py::test_path_like_names_are_not_used_as_paths"],
    "names like paths of rescue files": ["service/test_admin.py::test_unknown_rescue_file_names_are_rejected"],
    "names like paths of certificates": ["cli/test_tls.py::test_path_like_names_are_escaped_in_file_names"],
    "an archive bomb": ["backup/test_damage.py::test_decompression_bomb_is_rejected"],
    "a damaged backup": [
        "backup/test_damage.py::test_file_truncated_at_any_byte_is_rejected",
        "backup/test_damage.py::test_bit_flip_at_any_byte_is_rejected",
    ],
    "restore of a non-backup into a running node": ["service/test_admin.py::test_invalid_restore_changes_nothing"],
    "a backup of another cluster": ["backup/test_merge.py::test_backup_of_another_cluster_is_merged_only_if_safe"],
    "a backup of a newer format": ["backup/test_damage.py::test_newer_format_is_reported_as_unsupported"],
    "a foreign directory": [
        "storage/test_directory.py::test_a_foreign_directory_is_refused_and_left_alone",
        "cli/test_start.py::test_start_fails_on_a_path_that_is_not_a_store",
    ],
    "symlinks": [
        "storage/test_directory.py::test_a_second_open_in_one_process_is_refused",
        "storage/test_directory.py::test_a_file_in_the_way_is_a_foreign_directory",
        "cli/test_paths.py::test_restore_does_not_follow_symlinks_in_the_target",
        "cli/test_paths.py::test_export_does_not_write_through_a_dangling_symlink",
    ],
    "read-only": ["cli/test_paths.py::test_read_only_path_is_named_in_the_error"],
    "a full disk": ["storage/test_full_disk.py::"],
    "in use": [
        "storage/test_directory.py::test_second_process_is_refused_and_a_killed_process_keeps_its_writes",
        "cli/test_start.py::test_start_fails_on_a_directory_in_use",
        "backup/test_restore.py::test_a_store_is_replaced_only_by_force_and_never_in_use",
    ],
    "unknown settings and wrong types": [
        "cli/test_config.py::test_invalid_file_reports_the_problem_and_its_line",
        "cli/test_config.py::test_unknown_variable_is_rejected_with_a_suggestion",
        "cli/test_config.py::test_unparsable_value_is_rejected",
    ],
    "bad ports, and beyond loopback without TLS": [
        "cli/test_paths.py::test_start_rejects_invalid_and_insecure_addresses"
    ],
    "a world-readable key": [
        "security/test_files.py::test_world_readable_key_is_reported",
        "cli/test_tls.py::test_keys_are_readable_only_by_their_owner",
    ],
    "log injection": [
        "cli/test_paths.py::test_names_cannot_forge_log_lines",
        "daemon/test_handshake_failures.py::test_server_name_cannot_forge_log_lines",
        "daemon/test_logs.py::test_untrusted_text_cannot_start_a_new_log_line",
    ],
    "metrics injection": ["web/test_metrics.py::test_label_values_are_escaped"],
    "control characters on the terminal": ["cli/test_data.py::test_control_characters_in_keys_and_values_are_escaped"],
    "import files": [
        "cli/test_import_export.py::test_invalid_line_is_reported_and_its_batch_is_not_written",
        "cli/test_import_export.py::test_text_that_is_not_utf8_is_refused_before_the_first_batch",
        "cli/test_import_export.py::test_invalid_csv_is_rejected",
    ],
    "export over a file": ["cli/test_import_export.py::test_export_does_not_overwrite_without_force"],
}


@pytest.mark.parametrize("item", [*CALLS, *OPERATORS])
def test_each_item_has_a_test(item: str) -> None:
    for entry in (CALLS | OPERATORS)[item]:
        file, _, test = entry.partition("::")
        assert re.search(rf"^(async )?def {test or 'test_'}", (TESTS / file).read_text(), re.MULTILINE), entry
