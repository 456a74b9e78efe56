# Alerting rules for Prometheus. `runbook` names the section of docs/procedures.md that helps.
groups:
  - name: raft-kv
    rules:
      # Expects the `job_name` raft-kv in the configuration of Prometheus.
      - alert: RaftNodeDown
        expr: up{job="raft-kv"} == 0
        for: 1m
        annotations: {summary: "{{ $labels.instance }} does not answer", runbook: "#check-the-cluster"}
      - alert: RaftNoLeader
        expr: raft_has_leader == 0
        for: 1m
        annotations: {summary: "{{ $labels.instance }} knows no leader and serves nothing; `/ready` gives the reason", runbook: "#check-the-cluster"}
      - alert: RaftWritesFail
        expr: raft_writes_fail == 1
        for: 10s
        annotations: {summary: "writes through {{ $labels.instance }} fail; `/ready` gives the reason", runbook: "#check-the-cluster"}
      - alert: RaftMemberUnreachable
        expr: raft_peer_reachable == 0 and on (instance) raft_leader == 1
        for: 1m
        annotations: {summary: "the leader cannot reach node {{ $labels.peer }}; `raft-kv status` gives the reason", runbook: "#check-the-cluster"}
      # A cluster with one or two voters never tolerates a failure.
      - alert: RaftNoFailureTolerated
        expr: raft_failures_tolerated == 0 and raft_voters > 2
        for: 1m
        annotations: {summary: "one more failure stops the cluster of {{ $labels.instance }}", runbook: "#check-the-cluster"}
      # This rule and the next expect one cluster per job.
      - alert: RaftClustersDiffer
        expr: count by (job) (count by (job, cluster_id) (raft_cluster_info)) > 1
        for: 1m
        annotations: {summary: "the nodes of {{ $labels.job }} belong to different clusters", runbook: "#check-the-cluster"}
      - alert: RaftFeaturesNotEnabled
        expr: min by (job) (raft_commands_version) > max by (job) (raft_agreed_version)
        for: 7d
        annotations: {summary: "all nodes of {{ $labels.job }} know features that are not enabled", runbook: "#upgrade"}
      - alert: RaftLeaderUnstable
        expr: changes(raft_term[1h]) > 5
        annotations: {summary: "the leader changes often; `raft-kv status` gives the reason", runbook: "#check-the-cluster"}
      - alert: RaftMemberBehind
        expr: raft_match_index < on (instance) group_left raft_last_index - 10000 and on (instance) raft_leader == 1
        for: 5m
        annotations: {summary: "node {{ $labels.peer }} is behind the leader", runbook: "#check-the-cluster"}
      - alert: RaftEntriesLost
        expr: raft_recovering == 1 or raft_disk_losses_total > 0
        annotations: {summary: "the disk of {{ $labels.instance }} lost acknowledged entries", runbook: "#replace-a-lost-disk"}
      - alert: RaftStatesDiffer
        expr: raft_states_differ == 1
        annotations: {summary: "a node has other data than the others; `/ready` of {{ $labels.instance }} names it", runbook: "#replace-a-node-with-wrong-data"}
      - alert: RaftDiskFillsUp
        expr: raft_disk_free_bytes < 0.1 * raft_disk_total_bytes or raft_disk_full == 1
        annotations: {summary: "the disk of {{ $labels.instance }} is almost full", runbook: "#free-a-full-disk"}
      - alert: RaftSnapshotsFail
        expr: raft_snapshots_fail == 1
        for: 1m
        annotations: {summary: "{{ $labels.instance }} cannot take snapshots, and its log grows; `raft-kv status` gives the reason", runbook: "#check-the-cluster"}
      - alert: RaftDiskStalled
        expr: raft_disk_stalled == 1
        for: 10s
        annotations: {summary: "a write to the disk of {{ $labels.instance }} takes too long", runbook: "#replace-a-lost-disk"}
      - alert: RaftDataNearLimit
        expr: raft_data_bytes > 0.9 * raft_data_limit_bytes
        annotations: {summary: "{{ $labels.instance }} will soon refuse writes that add data", runbook: "#delete-data-when-there-is-no-room"}
      - alert: RaftMemoryFillsUp
        expr: raft_resident_memory_bytes > 0.9 * raft_memory_limit_bytes
        annotations: {summary: "{{ $labels.instance }} uses almost all memory that it may use", runbook: "#move-a-node"}
      - alert: RaftMessagesRefused
        expr: increase(raft_refused_messages_total[5m]) > 0
        annotations: {summary: "{{ $labels.instance }} refuses messages; its log names the sender and the cause", runbook: "#check-the-cluster"}
      - alert: RaftClientsRefused
        expr: increase(raft_refused_clients_total[5m]) > 0
        annotations: {summary: "{{ $labels.instance }} refuses clients; its log has the cause", runbook: "#check-the-cluster"}
      - alert: RaftCertificateExpires
        expr: raft_certificate_expiry_timestamp_seconds{certificate!="unused"} < time() + 30 * 86400
        annotations: {summary: "a certificate of {{ $labels.instance }} expires soon", runbook: "#renew-a-certificate"}
      - alert: RaftPasswordFileUnused
        expr: raft_password_file_unused == 1
        for: 1m
        annotations: {summary: "{{ $labels.instance }} cannot use its password file, and will not start again", runbook: "#change-the-password"}
      - alert: RaftCertificateRefused
        expr: raft_certificate_refused == 1 or raft_certificate_files_unused == 1
        for: 1m
        annotations: {summary: "a certificate of {{ $labels.instance }} cannot be used", runbook: "#renew-a-certificate"}
