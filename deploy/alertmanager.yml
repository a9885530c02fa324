# Routes crdtsync's alerts by severity. Replace the webhooks with your pager and your chat.
route:
  receiver: chat
  group_by: [namespace, alertname]
  group_wait: 10s
  group_interval: 1m
  repeat_interval: 12h
  routes:
    - matchers: [severity = critical]
      receiver: pager
      repeat_interval: 1h

receivers:
  - name: pager
    webhook_configs:
      - url: http://127.0.0.1:5001/pager
  - name: chat
    webhook_configs:
      - url: http://127.0.0.1:5001/chat

# One cause, one notification: the alert that says more silences the other.
inhibit_rules:
  - source_matchers: [alertname = CrdtsyncMemberBehind]
    target_matchers: [alertname =~ "CrdtsyncPeerUnreachable|CrdtsyncPeerLags"]
    equal: [namespace, peer]
  - source_matchers: [alertname = CrdtsyncCertificateEndsSoon]
    target_matchers: [alertname = CrdtsyncCertificateEnds]
    equal: [instance, certificate]
  - source_matchers: [alertname = CrdtsyncHubFlowFails]
    target_matchers: [alertname = CrdtsyncHubFlowStale]
    equal: [namespace, flow, direction]
