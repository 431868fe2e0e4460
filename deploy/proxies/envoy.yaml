# Envoy in front of three members. It passes TLS through. See docs/operations/create-cluster.md.
static_resources:
  listeners:
    - name: holdfast
      address:
        socket_address: { address: 0.0.0.0, port_value: 2379 }
      filter_chains:
        - filters:
            - name: envoy.filters.network.tcp_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
                stat_prefix: holdfast
                cluster: holdfast
                # If a member refuses the connection, the next one gets it.
                max_connect_attempts: 3
                # A watch is silent while its keys do not change.
                idle_timeout: 86400s
  clusters:
    - name: holdfast
      type: STRICT_DNS
      connect_timeout: 2s
      load_assignment:
        cluster_name: holdfast
        endpoints:
          - lb_endpoints:
              - endpoint: { address: { socket_address: { address: n1.example, port_value: 2379 } } }
              - endpoint: { address: { socket_address: { address: n2.example, port_value: 2379 } } }
              - endpoint: { address: { socket_address: { address: n3.example, port_value: 2379 } } }
      upstream_connection_options:
        tcp_keepalive: {}
      # The default is 1,024.
      circuit_breakers:
        thresholds: [{ max_connections: 4000 }]
      # Watches on a member that is cut off get no events. Closing them moves them to another member.
      close_connections_on_host_health_failure: true
      health_checks:
        # /readyz waits while a leader is elected. An election must not take all members out.
        - timeout: 3s
          interval: 1s
          no_traffic_interval: 1s
          unhealthy_threshold: 3
          healthy_threshold: 2
          http_health_check:
            path: /readyz
            # Without this, a single 503 takes the member out.
            retriable_statuses: [{ start: 503, end: 504 }]
          transport_socket_match_criteria: { check: true }
      # Only the checks use TLS of their own, with a certificate that names no user.
      transport_socket_matches:
        - name: check
          match: { check: true }
          transport_socket:
            name: envoy.transport_sockets.tls
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
              common_tls_context:
                # Envoy's default maximum as a client is TLS 1.2, which the members refuse.
                tls_params: { tls_maximum_protocol_version: TLSv1_3 }
                tls_certificates:
                  - certificate_chain: { filename: /etc/holdfast/anyone.crt }
                    private_key: { filename: /etc/holdfast/anyone.key }
                validation_context:
                  trusted_ca: { filename: /etc/holdfast/clients.crt }
                  match_typed_subject_alt_names:
                    - { san_type: DNS, matcher: { safe_regex: { regex: 'n[123]\.example' } } }
