# Generated from operator/src/lakebase_operator/api: edit the models there, and run `make generate`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: branches.lakebase.dev
spec:
  group: lakebase.dev
  names:
    kind: Branch
    listKind: BranchList
    plural: branches
    singular: branch
    categories:
    - lakebases
    shortNames:
    - lbb
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: A writable copy of a lakebase as of a point in time. No data is copied.
        required:
        - spec
        properties:
          spec:
            description: What the user declares. What is not here is as in the lakebase.
            properties:
              cluster:
                description: Name of the LakebaseCluster, in the same namespace, whose safekeepers and object storage the branch uses.
                maxLength: 40
                pattern: ^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$
                type: string
              parent:
                description: 'Name of the Branch to copy. Empty: the lakebase itself.'
                maxLength: 40
                pattern: ^([a-z]([a-z0-9-]{0,38}[a-z0-9])?)?$
                type: string
              at:
                description: 'A time with its zone, as in `2026-12-22T08:00:00Z`, or a position in WAL, as in `0/3A2F118`. Empty: now.'
                maxLength: 40
                pattern: ^([0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}|[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ][0-9]{2}:[0-9]{2}(:[0-9]{2}([.,][0-9]{1,9})?)?
                  ?([Zz]|UTC|utc|GMT|gmt|[+-][0-9]{2}(:?[0-9]{2})?))?$
                type: string
              expiresAfter:
                maxLength: 64
                minLength: 1
                pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?)
                  ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?)
                  ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                type: string
                description: 'The branch and its data are deleted this long after its creation. You can change this until then. Unset:
                  never.'
                x-kubernetes-validations:
                - message: write 1s to 3650d, or leave it out for never
                  rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                    ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0 + double('0'
                    + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+ ?[sS]').find('[0-9.]+'))
                    * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 1000 && int(double('0' + self.find('[0-9.]+
                    ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+ ?[dD]').find('[0-9.]+')) * 86400000.0 +
                    double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0 + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+'))
                    * 60000.0 + double('0' + self.find('[0-9.]+ ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+
                    ?ms').find('[0-9.]+')) * 1.0 + 0.5) <= 315360000000
              onCreateSQL:
                description: SQL statements that the superuser runs once in the application's database, before any client can connect.
                items:
                  type: string
                maxItems: 100
                type: array
              id:
                description: 'To reuse a branch that is in object storage but has no manifest: its UUID, from `status`. Empty: a new
                  branch.'
                maxLength: 36
                pattern: ^([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})?$
                type: string
              postgres:
                description: How the PostgreSQL of a branch differs from that of the lakebase.
                properties:
                  majorVersion:
                    enum:
                    - 17
                    - 18
                    type: integer
                    description: A version above the lakebase's makes the branch an upgraded copy for testing. It cannot change later,
                      or be combined with `parent` or `at`.
                    format: int64
                  superuserAccess:
                    description: Whether `postgres` may connect over the network, with the password of the Secret NAME-superuser.
                    type: boolean
                  parameters:
                    additionalProperties:
                      type: string
                    description: Settings that take the place of the lakebase's settings of the same name. Unless they are set here,
                      `shared_buffers` is 32MB, `wal_buffers` 2MB and `max_wal_size` 256MB.
                    maxProperties: 200
                    type: object
                    x-kubernetes-validations:
                    - message: 'a setting that Lakebase makes itself: leave it out (`kubectl lakebase render -f FILE` names it)'
                      rule: self.all(name, !(name in ['archive_cleanup_command', 'archive_command', 'archive_library', 'config_file',
                        'data_directory', 'external_pid_file', 'hba_file', 'ident_file', 'listen_addresses', 'port', 'primary_conninfo',
                        'primary_slot_name', 'recovery_end_command', 'recovery_target', 'recovery_target_inclusive', 'recovery_target_lsn',
                        'recovery_target_name', 'recovery_target_time', 'recovery_target_timeline', 'recovery_target_xid', 'restore_command',
                        'unix_socket_directories', 'wal_segment_size']))
                    - message: a setting that Lakebase makes itself has another value (`kubectl lakebase render -f FILE` names it)
                      rule: (!('fsync' in self) || self['fsync'] in ['1', 'ON', 'On', 'TRUE', 'True', 'YES', 'Yes', 'on', 'true', 'yes'])
                        && (!('full_page_writes' in self) || self['full_page_writes'] in ['0', 'FALSE', 'False', 'NO', 'No', 'OFF',
                        'Off', 'false', 'no', 'off']) && (!('wal_sync_method' in self) || self['wal_sync_method'] in ['FDATASYNC', 'Fdatasync',
                        'fdatasync']) && (!('restart_after_crash' in self) || self['restart_after_crash'] in ['0', 'FALSE', 'False',
                        'NO', 'No', 'OFF', 'Off', 'false', 'no', 'off']) && (!('wal_init_zero' in self) || self['wal_init_zero'] in
                        ['0', 'FALSE', 'False', 'NO', 'No', 'OFF', 'Off', 'false', 'no', 'off']) && (!('archive_mode' in self) || self['archive_mode']
                        in ['0', 'FALSE', 'False', 'NO', 'No', 'OFF', 'Off', 'false', 'no', 'off']) && (!('summarize_wal' in self) ||
                        self['summarize_wal'] in ['0', 'FALSE', 'False', 'NO', 'No', 'OFF', 'Off', 'false', 'no', 'off']) && (!('recovery_prefetch'
                        in self) || self['recovery_prefetch'] in ['TRY', 'Try', 'try']) && (!('hot_standby' in self) || self['hot_standby']
                        in ['1', 'ON', 'On', 'TRUE', 'True', 'YES', 'Yes', 'on', 'true', 'yes']) && (!('recovery_target_action' in self)
                        || self['recovery_target_action'] in ['PROMOTE', 'Promote', 'promote']) && (!('io_method' in self) || self['io_method']
                        in ['SYNC', 'Sync', 'sync']) && (!('file_copy_method' in self) || self['file_copy_method'] in ['COPY', 'Copy',
                        'copy'])
                    - message: 'wal_level must be replica or logical: the log is what everything is made of'
                      rule: '!(''wal_level'' in self) || self[''wal_level''] != ''minimal'''
                    - message: 'synchronous_standby_names: leave it out, the safekeepers are the synchronous copies'
                      rule: '!(''synchronous_standby_names'' in self) || self[''synchronous_standby_names''] == '''''
                    - message: 'ssl is set by Lakebase (TLS is always offered): leave it out, your value has no effect'
                      optionalOldSelf: true
                      rule: '!(''ssl'' in self) || (oldSelf.hasValue() && ''ssl'' in oldSelf.value()) || self[''ssl''] in [''1'', ''ON'',
                        ''On'', ''TRUE'', ''True'', ''YES'', ''Yes'', ''on'', ''true'', ''yes'']'
                    - message: 'ssl_ca_file is set by Lakebase (the operator issues the certificates; see services.hostnames and certificateAuthority):
                        leave it out, your value has no effect'
                      optionalOldSelf: true
                      rule: '!(''ssl_ca_file'' in self) || (oldSelf.hasValue() && ''ssl_ca_file'' in oldSelf.value()) || self[''ssl_ca_file'']
                        in [''/ETC/LAKEBASE-TLS/CA.CRT'', ''/Etc/Lakebase-Tls/Ca.Crt'', ''/etc/lakebase-tls/ca.crt'']'
                    - message: 'ssl_cert_file is set by Lakebase (the operator issues the certificates; see services.hostnames and certificateAuthority):
                        leave it out, your value has no effect'
                      optionalOldSelf: true
                      rule: '!(''ssl_cert_file'' in self) || (oldSelf.hasValue() && ''ssl_cert_file'' in oldSelf.value()) || self[''ssl_cert_file'']
                        in [''/ETC/LAKEBASE-TLS/TLS.CRT'', ''/Etc/Lakebase-Tls/Tls.Crt'', ''/etc/lakebase-tls/tls.crt'']'
                    - message: 'ssl_key_file is set by Lakebase (the operator issues the certificates; see services.hostnames and certificateAuthority):
                        leave it out, your value has no effect'
                      optionalOldSelf: true
                      rule: '!(''ssl_key_file'' in self) || (oldSelf.hasValue() && ''ssl_key_file'' in oldSelf.value()) || self[''ssl_key_file'']
                        in [''/ETC/LAKEBASE-TLS/TLS.KEY'', ''/Etc/Lakebase-Tls/Tls.Key'', ''/etc/lakebase-tls/tls.key'']'
                    - message: 'recovery_min_apply_delay is set by Lakebase (a failover would wait for the delay; use the history):
                        leave it out, your value has no effect'
                      optionalOldSelf: true
                      rule: '!(''recovery_min_apply_delay'' in self) || (oldSelf.hasValue() && ''recovery_min_apply_delay'' in oldSelf.value())
                        || self[''recovery_min_apply_delay''] in [''0'', ''0MIN'', ''0MS'', ''0Min'', ''0Ms'', ''0S'', ''0min'', ''0ms'',
                        ''0s'']'
                    - message: 'sync_replication_slots is set by Lakebase (logical slots survive a failover without it): leave it out,
                        your value has no effect'
                      optionalOldSelf: true
                      rule: '!(''sync_replication_slots'' in self) || (oldSelf.hasValue() && ''sync_replication_slots'' in oldSelf.value())
                        || self[''sync_replication_slots''] in [''0'', ''FALSE'', ''False'', ''NO'', ''No'', ''OFF'', ''Off'', ''false'',
                        ''no'', ''off'']'
                    - message: 'synchronized_standby_slots is set by Lakebase (logical slots survive a failover without it): leave it
                        out, your value has no effect'
                      optionalOldSelf: true
                      rule: '!(''synchronized_standby_slots'' in self) || (oldSelf.hasValue() && ''synchronized_standby_slots'' in oldSelf.value())
                        || self[''synchronized_standby_slots''] in ['''']'
                type: object
              compute:
                description: 'The computes of a branch: one primary, its read replicas, and spares.'
                properties:
                  replicas:
                    maximum: 16
                    minimum: 0
                    type: integer
                    format: int64
                    default: 0
                  spares:
                    description: Computes that wait for a failover without running PostgreSQL. Not inherited from the lakebase.
                    maximum: 4
                    minimum: 0
                    type: integer
                    format: int64
                  resources:
                    description: 'Unset: those of the lakebase''s computes.'
                    properties:
                      requests:
                        description: Processors and memory of a container. The local platform ignores them.
                        properties:
                          cpu:
                            maxItems: 0
                            maxProperties: 0
                            minItems: 1
                            minProperties: 1
                            minimum: 0
                            not:
                              enum:
                              - true
                              - false
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPEmun]|[eE][+-]?[0-9]{1,2})?)?$
                            x-kubernetes-preserve-unknown-fields: true
                          memory:
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: 'a number alone is bytes: write a unit, as in 20Gi'
                              rule: type(self) != int || self >= 1000000
                        type: object
                      limits:
                        description: Processors and memory of a container. The local platform ignores them.
                        properties:
                          cpu:
                            maxItems: 0
                            maxProperties: 0
                            minItems: 1
                            minProperties: 1
                            minimum: 0
                            not:
                              enum:
                              - true
                              - false
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPEmun]|[eE][+-]?[0-9]{1,2})?)?$
                            x-kubernetes-preserve-unknown-fields: true
                          memory:
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: 'a number alone is bytes: write a unit, as in 20Gi'
                              rule: type(self) != int || self >= 1000000
                        type: object
                    type: object
                  autoscale:
                    description: 'Unset: the lakebase''s ranges, unless the branch has `resources`. A branch follows its own load.'
                    properties:
                      cpu:
                        description: The least and the most CPU that a compute requests.
                        properties:
                          min:
                            maxItems: 0
                            maxProperties: 0
                            minItems: 1
                            minProperties: 1
                            minimum: 0
                            not:
                              enum:
                              - true
                              - false
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPEmun]|[eE][+-]?[0-9]{1,2})?)?$
                            x-kubernetes-preserve-unknown-fields: true
                          max:
                            description: Also the container's limit.
                            maxItems: 0
                            maxProperties: 0
                            minItems: 1
                            minProperties: 1
                            minimum: 0
                            not:
                              enum:
                              - true
                              - false
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPEmun]|[eE][+-]?[0-9]{1,2})?)?$
                            x-kubernetes-preserve-unknown-fields: true
                        required:
                        - min
                        - max
                        type: object
                      memory:
                        description: The least and the most memory that a compute requests.
                        properties:
                          min:
                            description: A quarter of it is the default of `shared_buffers`, if that is more than 128MB.
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: 'a number alone is bytes: write a unit, as in 20Gi'
                              rule: type(self) != int || self >= 1000000
                          max:
                            description: Also the container's limit.
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: 'a number alone is bytes: write a unit, as in 20Gi'
                              rule: type(self) != int || self >= 1000000
                        required:
                        - min
                        - max
                        type: object
                      shrinkAfter:
                        description: How long the load must stay lower before a request falls, and how long a page that was read counts
                          as needed.
                        maxLength: 64
                        minLength: 1
                        pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                          ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                          ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms)
                          ?)?$
                        type: string
                        x-kubernetes-validations:
                        - message: write 10s to 1d
                          rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                            ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                            + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                            ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5)
                            >= 10000 && int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                            ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                            + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                            ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5)
                            <= 86400000
                        default: 10min
                    type: object
                    x-kubernetes-validations:
                    - message: write cpu, memory or both, each with min and max
                      rule: has(self.cpu) || has(self.memory)
                type: object
                default: {}
              pageServers:
                description: The page servers of a branch.
                properties:
                  shards:
                    description: Need not be the parent's number, and can change.
                    maximum: 256
                    minimum: 1
                    type: integer
                    format: int64
                    default: 1
                  resources:
                    description: 'Unset: those of the lakebase''s page servers.'
                    properties:
                      requests:
                        description: Processors and memory of a container. The local platform ignores them.
                        properties:
                          cpu:
                            maxItems: 0
                            maxProperties: 0
                            minItems: 1
                            minProperties: 1
                            minimum: 0
                            not:
                              enum:
                              - true
                              - false
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPEmun]|[eE][+-]?[0-9]{1,2})?)?$
                            x-kubernetes-preserve-unknown-fields: true
                          memory:
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: 'a number alone is bytes: write a unit, as in 20Gi'
                              rule: type(self) != int || self >= 1000000
                        type: object
                      limits:
                        description: Processors and memory of a container. The local platform ignores them.
                        properties:
                          cpu:
                            maxItems: 0
                            maxProperties: 0
                            minItems: 1
                            minProperties: 1
                            minimum: 0
                            not:
                              enum:
                              - true
                              - false
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPEmun]|[eE][+-]?[0-9]{1,2})?)?$
                            x-kubernetes-preserve-unknown-fields: true
                          memory:
                            pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                            x-kubernetes-int-or-string: true
                            x-kubernetes-validations:
                            - message: 'a number alone is bytes: write a unit, as in 20Gi'
                              rule: type(self) != int || self >= 1000000
                        type: object
                    type: object
                type: object
                default: {}
              services:
                description: 'The Services that clients connect to: `rw` leads to the primary, `ro` to the read replicas.'
                properties:
                  rw:
                    description: The Kubernetes Service of an endpoint.
                    properties:
                      type:
                        description: Type of the Kubernetes Service.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                        default: ClusterIP
                      annotations:
                        additionalProperties:
                          type: string
                        type: object
                      ipFamilyPolicy:
                        description: 'As in a Kubernetes Service. Unset: `SingleStack`. If the cluster''s first IP family is IPv4, switching
                          between single and dual stack restarts the pods behind the Service.'
                        enum:
                        - SingleStack
                        - PreferDualStack
                        - RequireDualStack
                        type: string
                    type: object
                    default: {}
                  ro:
                    description: The Kubernetes Service of an endpoint that leads to several computes.
                    properties:
                      type:
                        description: Type of the Kubernetes Service.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                        default: ClusterIP
                      annotations:
                        additionalProperties:
                          type: string
                        type: object
                      ipFamilyPolicy:
                        description: 'As in a Kubernetes Service. Unset: `SingleStack`. If the cluster''s first IP family is IPv4, switching
                          between single and dual stack restarts the pods behind the Service.'
                        enum:
                        - SingleStack
                        - PreferDualStack
                        - RequireDualStack
                        type: string
                      sessionAffinity:
                        description: '`ClientIP` sends all connections from one address to the same compute. With `None`, cancelling
                          a query may fail. The default is `ClientIP`, but `None` for the type LoadBalancer.'
                        enum:
                        - ClientIP
                        - None
                        type: string
                    type: object
                    default: {}
                  pooler:
                    description: Only with `spec.pooler`.
                    properties:
                      type:
                        description: Type of the Kubernetes Service.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                        default: ClusterIP
                      annotations:
                        additionalProperties:
                          type: string
                        type: object
                      ipFamilyPolicy:
                        description: 'As in a Kubernetes Service. Unset: `SingleStack`. If the cluster''s first IP family is IPv4, switching
                          between single and dual stack restarts the pods behind the Service.'
                        enum:
                        - SingleStack
                        - PreferDualStack
                        - RequireDualStack
                        type: string
                    type: object
                    default: {}
                type: object
                default: {}
            required:
            - cluster
            type: object
          status:
            description: What the operator has granted, what it is doing, and what it reports to people.
            properties:
              identity:
                description: The UUIDs by which the engine knows this lakebase.
                properties:
                  cluster:
                    type: string
                  branch:
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
              bootstrap:
                description: Progress of the lakebase's creation.
                properties:
                  importAttempts:
                    description: How often the import was started for the generation of the spec in `importGeneration`.
                    type: integer
                    format: int64
                  importGeneration:
                    type: integer
                    format: int64
                  logCreated:
                    description: The log was seen on a majority of safekeepers. From then on, an empty safekeeper has lost its data.
                    type: boolean
                  declared:
                    description: The declared user and database exist, and so do the operator's objects in the schema `lakebase`.
                    type: boolean
                  isFromBackup:
                    description: The pages are those of a backup, so the database is prepared like a branch before clients may connect.
                    type: boolean
                  isPrepared:
                    description: 'In a branch or a restored state: the primary runs with the declared settings, and clients may connect.'
                    type: boolean
                  warning:
                    description: 'In a branch or a restored state: names the prepared transactions that it began with. After an import:
                      what was left out.'
                    type: string
                  hasRunStatements:
                    description: 'In a branch: its database has a record of `onCreateSQL`, even if the spec has none.'
                    type: boolean
                  preparedLsn:
                    type: string
                  preparedMs:
                    description: 'In a branch with `onCreateSQL`: a position and a time behind those statements. No branch is made of
                      an earlier moment.'
                    type: integer
                    format: int64
                type: object
                x-kubernetes-preserve-unknown-fields: true
              postgresMajor:
                description: The major version of PostgreSQL that runs.
                type: integer
                format: int64
              term:
                description: The number of the current primary's term. During a failover it is the new primary's.
                type: integer
                format: int64
              fencedTerm:
                description: The last term that was granted to no writer, because `spec.fenced` was true or the lakebase fell asleep.
                type: integer
                format: int64
              primary:
                description: The primary's name. During a failover it is the old primary.
                type: string
              unproven:
                description: Earlier writers whose read leases may still be valid, until the current one has a lease. `?` is an unknown
                  writer.
                items:
                  type: string
                type: array
              computes:
                items:
                  description: A compute that should exist, and its UUID as a writer, to which terms are granted.
                  properties:
                    name:
                      type: string
                    writer:
                      type: string
                    isSpare:
                      description: The compute runs no PostgreSQL unless it is the primary. This never changes, so a failover to it
                        restarts no pod.
                      type: boolean
                    drainsSinceMs:
                      type: integer
                      description: Since this Unix time in milliseconds, the replica gets no new clients. It is removed when its sessions
                        have ended.
                      format: int64
                    drainsForRestart:
                      description: The replica is then restarted instead.
                      type: boolean
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              safekeepers:
                items:
                  description: A safekeeper that should exist. After its disk is lost, its number and name are never reused.
                  properties:
                    name:
                      type: string
                    member:
                      type: integer
                      format: int64
                    disk:
                      description: Identity of the disk, as reported by the safekeeper; empty until the first report.
                      type: string
                    restarts:
                      description: Restarts because its disk had failed, or `apart` had changed before it had a node.
                      type: integer
                      format: int64
                    isOnTrial:
                      description: Recently restarted after a disk failure. If the disk fails again, it counts as lost.
                      type: boolean
                    isStandIn:
                      description: It replaces an absent one that may come back, so it waits for a node of its own.
                      type: boolean
                    isMoving:
                      description: The safekeeper takes the place of a healthy one that shares its node or zone with too many others.
                      type: boolean
                    apart:
                      description: Applies until the safekeeper has a disk.
                      properties:
                        across:
                          description: '`Node` or `Zone`.'
                          type: string
                        most:
                          description: The most safekeepers in one of those, the new one included.
                          type: integer
                          format: int64
                        among:
                          description: 'The safekeepers that count; empty: all. A former member may stay for a day, for an undo.'
                          items:
                            type: string
                          type: array
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    sleptOn:
                      type: string
                      description: The safekeeper's node when it was last stopped for a sleep.
                    hasPortableDisk:
                      description: It has run on two nodes with the same disk, so a drain of its node need not end a sleep.
                      type: boolean
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              membership:
                description: A numbered list of the log's safekeepers. It is joint while `newMembers` is set.
                properties:
                  generation:
                    type: integer
                    format: int64
                  members:
                    items:
                      description: A safekeeper in a membership configuration.
                      properties:
                        member:
                          type: integer
                          format: int64
                        disk:
                          type: string
                        address:
                          type: string
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  newMembers:
                    items:
                      description: A safekeeper in a membership configuration.
                      properties:
                        member:
                          type: integer
                          format: int64
                        disk:
                          type: string
                        address:
                          type: string
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                type: object
                x-kubernetes-preserve-unknown-fields: true
              shards:
                description: The shards that computes read from, in the order of their ranges.
                items:
                  description: A shard and the generation of its owner.
                  properties:
                    shard:
                      type: integer
                      format: int64
                    begin:
                      type: integer
                      format: int64
                    end:
                      type: integer
                      format: int64
                    generation:
                      type: integer
                      format: int64
                    disk:
                      description: The volume on which this generation began; empty until the operator has seen it.
                      type: string
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              shardMapVersion:
                description: Version of the map that computes get. It rises with each change of `shards`, new generations included.
                type: integer
                format: int64
              storedMapVersion:
                description: Version of the shard map in object storage that this status follows; 0 until the shards first change.
                type: integer
                format: int64
              nextShard:
                description: The first shard number that the stored map has not used; 0 until the shards first change.
                type: integer
                format: int64
              resharding:
                description: A change of the shards in progress.
                properties:
                  phase:
                    description: The current phase of a change of the shards, in which new shards (heirs) take the place of others (their
                      parents).
                    type: string
                  cause:
                    description: Why the shards change.
                    type: string
                  fromShards:
                    type: integer
                    format: int64
                  toShards:
                    description: The number of shards after the change.
                    type: integer
                    format: int64
                  joining:
                    description: The heirs, until computes are given them.
                    items:
                      description: A shard and the generation of its owner.
                      properties:
                        shard:
                          type: integer
                          format: int64
                        begin:
                          type: integer
                          format: int64
                        end:
                          type: integer
                          format: int64
                        generation:
                          type: integer
                          format: int64
                        disk:
                          description: The volume on which this generation began; empty until the operator has seen it.
                          type: string
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  leaving:
                    description: The parents after the switch, or the heirs of a change that was given up.
                    items:
                      type: integer
                      format: int64
                    type: array
                  problem:
                    description: Why the change is given up; empty if it is not, or is merely not wanted any more.
                    type: string
                  generation:
                    description: The generation of the spec when the change began or failed.
                    type: integer
                    format: int64
                  startedMs:
                    description: Unix time in milliseconds.
                    type: integer
                    format: int64
                  storedMs:
                    description: When the operator learned that the heirs are stored; their time to get ready counts from here.
                    type: integer
                    format: int64
                  switchedMs:
                    type: integer
                    description: When the operator learned of the switch; absent before the switch, and in a change that was given up.
                    format: int64
                type: object
                x-kubernetes-preserve-unknown-fields: true
              lastResharding:
                description: A change of the shards that has ended.
                properties:
                  cause:
                    description: Why the shards change.
                    type: string
                  fromShards:
                    type: integer
                    format: int64
                  toShards:
                    type: integer
                    format: int64
                  isDone:
                    description: 'False: the change was given up.'
                    type: boolean
                  problem:
                    description: Why the change failed; empty if it is done, or was not wanted any more.
                    type: string
                  generation:
                    description: The generation of the spec when the change began or failed.
                    type: integer
                    format: int64
                  milliseconds:
                    type: integer
                    format: int64
                  finishedMs:
                    description: Unix time in milliseconds.
                    type: integer
                    format: int64
                type: object
                x-kubernetes-preserve-unknown-fields: true
              stripeBlocks:
                description: Blocks per stripe, as in `cluster.json`. It never changes in a lakebase.
                type: integer
                format: int64
              failover:
                description: A failover or switchover in progress.
                properties:
                  phase:
                    description: The current phase of a change of the writer. The change begins when it is recorded here, and ends with
                      `switch`.
                    type: string
                  cause:
                    description: Why the writer changes.
                    type: string
                  signals:
                    items:
                      description: A sign that the primary is gone. Several signals from the same source count as one.
                      type: string
                    type: array
                  fromPrimary:
                    type: string
                  fromTerm:
                    type: integer
                    format: int64
                  predecessors:
                    description: Computes that may have been the writer before; each must be proven to have ended. `?` stands for an
                      unknown writer.
                    items:
                      type: string
                    type: array
                  target:
                    type: string
                  writer:
                    description: The target's UUID as a writer.
                    type: string
                  term:
                    type: integer
                    format: int64
                  request:
                    description: Identifier of the request that caused the change, if any.
                    type: string
                  startedMs:
                    description: Unix time in milliseconds; for information only.
                    type: integer
                    format: int64
                  phaseStartedMs:
                    type: integer
                    format: int64
                  detectMs:
                    description: Milliseconds from the first sign that the primary was gone until the change was recorded.
                    type: integer
                    format: int64
                  milliseconds:
                    additionalProperties:
                      type: integer
                      format: int64
                    description: How long each finished phase took.
                    type: object
                  fenced:
                    description: The answers of a majority of safekeepers to the fence; set from the phase `promote` on.
                    items:
                      description: What one safekeeper answered to the fence.
                      properties:
                        member:
                          type: integer
                          format: int64
                        flushLsn:
                          type: string
                        lastTerm:
                          type: integer
                          format: int64
                        lastAttempt:
                          type: integer
                          format: int64
                        generation:
                          type: integer
                          format: int64
                        promiseRemainingMs:
                          type: integer
                          format: int64
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    type: array
                  endOfLog:
                    description: The highest WAL position among the fenced majority. No commit lies beyond it.
                    type: string
                  highestCommitLsnSeen:
                    type: string
                  predecessorEnded:
                    description: The grant told the target that all predecessors have ended, so it need not wait for their read leases.
                    type: boolean
                  acceptLostCommits:
                    description: A person has allowed the change to go on although the log ends below a reported commit.
                    type: boolean
                type: object
                x-kubernetes-preserve-unknown-fields: true
              commitLsn:
                description: The committed WAL position when the status last changed for another reason.
                type: string
              failovers:
                description: The last five failovers and switchovers, newest first.
                items:
                  description: A finished change of the writer.
                  properties:
                    cause:
                      description: Why the writer changes.
                      type: string
                    signals:
                      items:
                        description: A sign that the primary is gone. Several signals from the same source count as one.
                        type: string
                      type: array
                    from:
                      description: The primary and the term before or after a finished change of the writer.
                      properties:
                        primary:
                          type: string
                        term:
                          type: integer
                          format: int64
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    to:
                      description: The primary and the term before or after a finished change of the writer.
                      properties:
                        primary:
                          type: string
                        term:
                          type: integer
                          format: int64
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    request:
                      description: Identifier of the request that caused the change, if any.
                      type: string
                    endOfLog:
                      type: string
                    milliseconds:
                      additionalProperties:
                        type: integer
                        format: int64
                      type: object
                    highestCommitLsnSeen:
                      type: string
                    acknowledgedCommitsLost:
                      type: integer
                      description: 0 if the new primary has every commit that any member reported. Absent if that could not be verified.
                      format: int64
                    finishedMs:
                      description: When the change finished, as Unix time in milliseconds.
                      type: integer
                      format: int64
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              entries:
                items:
                  description: What became of a declared role or database.
                  properties:
                    entry:
                      description: '`role NAME`, `database NAME` or `Database NAMESPACE/NAME`.'
                      type: string
                    digest:
                      description: Digest of the entry that was applied last. Empty while a change is being applied.
                      type: string
                    attributesDigest:
                      description: Digest of a role's entry without `passwordSecret`, or of a drop, if all that was applied. While it
                        fits, only the password is set.
                      type: string
                    generation:
                      description: The generation of the spec at the last failed attempt. A later one brings another attempt at once.
                      type: integer
                      format: int64
                    passwordVersion:
                      description: The version of the Secret or file that was applied last. It is not derived from the password.
                      type: string
                    keepsPassword:
                      description: A promotion has found this version unconfirmed, so it does not replace the password that the role
                        has.
                      type: boolean
                    inherited:
                      description: Set until the entry is in force, or is changed.
                      type: string
                    inheritedForm:
                      description: Digest of the entry that was inherited.
                      type: string
                    isRecent:
                      description: It was applied by a release that records that in the database.
                      type: boolean
                    problem:
                      type: string
                    failures:
                      description: Failed attempts in a row.
                      type: integer
                      format: int64
                    failedMs:
                      description: Unix time of the last failed attempt, in milliseconds.
                      type: integer
                      format: int64
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
                description: Only with `spec.roles`, `spec.databases`, `spec.pooler` or a `Database`.
              ledgerSerial:
                description: The version of the database's own record of entries that `entries` goes with.
                type: integer
                format: int64
              observedGeneration:
                type: integer
                format: int64
              acceptedSpec:
                type: object
                description: 'On Kubernetes: the last valid spec, if it is at most 256 KiB. The operator follows it while the current
                  spec is refused.'
                x-kubernetes-preserve-unknown-fields: true
              previousSpec:
                type: object
                description: 'On Kubernetes: the spec before a change that waits for its first pod. Lost members whose new pod is refused
                  use it.'
                x-kubernetes-preserve-unknown-fields: true
              refusedGeneration:
                description: The generation of a spec that the operator has refused (`ManifestRefused`), or 0.
                type: integer
                format: int64
              phase:
                type: string
              progressMs:
                description: When an import, a restore or a page server that loads its data was last seen to advance, as Unix time in
                  milliseconds.
                type: integer
                format: int64
              declaredShards:
                description: '`spec.pageServers.shards` as the operator last saw it; 0 if it is left out, and `splitsBySize` is set.'
                type: integer
                format: int64
              splitsBySize:
                description: Without `shards` and `autoscale`, large shards are split. Unset if an earlier release has created the lakebase.
                type: boolean
              ignoresDeclaredShards:
                description: An older operator ran another number of shards than declared. They stay until `spec.pageServers.shards`
                  changes.
                type: boolean
              splits:
                items:
                  description: The range and the load of a shard just before the operator halved it, to tell later whether that has
                    helped.
                  properties:
                    begin:
                      type: integer
                      format: int64
                    end:
                      type: integer
                      format: int64
                    busyPermille:
                      type: integer
                      format: int64
                    layerBytes:
                      type: integer
                      format: int64
                    indexBytes:
                      type: integer
                      format: int64
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              shardsNote:
                description: Why the operator does or does not change the shards by their load or size, or why `pageServers.shards`
                  is ignored.
                type: string
              computeSize:
                description: Only with `spec.compute.autoscale`, while the lakebase is awake.
                properties:
                  cpu:
                    description: What each compute requests of one resource.
                    properties:
                      quantity:
                        type: string
                      why:
                        description: The cause of the last change.
                        type: string
                      hasGrown:
                        description: That change was a rise, so the request stays for `shrinkAfter` at least.
                        type: boolean
                      sinceMs:
                        description: Unix time in milliseconds.
                        type: integer
                        format: int64
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  memory:
                    description: What each compute requests of one resource.
                    properties:
                      quantity:
                        type: string
                      why:
                        description: The cause of the last change.
                        type: string
                      hasGrown:
                        description: That change was a rise, so the request stays for `shrinkAfter` at least.
                        type: boolean
                      sinceMs:
                        description: Unix time in milliseconds.
                        type: integer
                        format: int64
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
                x-kubernetes-preserve-unknown-fields: true
              lastRequest:
                description: Identifier of the last request that was accepted or refused.
                type: string
              refusal:
                description: The last request that was refused.
                properties:
                  request:
                    description: Identifier of the request.
                    type: string
                  problem:
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
              safekeeperMarks:
                items:
                  description: What a safekeeper's disk was seen to have of a log. If it has less later, it was set back, as by a snapshot.
                  properties:
                    branch:
                      type: string
                    disk:
                      type: string
                    term:
                      type: integer
                      format: int64
                    lsn:
                      description: The end of its committed WAL; while it is in doubt, the position up to which it has to catch up.
                      type: string
                    isInDoubt:
                      description: It was set back, and no primary has filled its log since.
                      type: boolean
                    wasSetBack:
                      type: boolean
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              endOfLog:
                description: 'With `PagesAheadOfLog`: the end of the safekeepers'' WAL. An export as of this position has every commit.'
                type: string
              conditions:
                description: The health of the resource, for `kubectl wait`.
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys:
                - type
                items:
                  type: object
                  required:
                  - type
                  - status
                  - lastTransitionTime
                  - reason
                  - message
                  properties:
                    type:
                      type: string
                    status:
                      type: string
                      enum:
                      - 'True'
                      - 'False'
                      - Unknown
                    observedGeneration:
                      type: integer
                      format: int64
                    lastTransitionTime:
                      type: string
                      format: date-time
                    reason:
                      type: string
                    message:
                      type: string
              summary:
                description: The most important problem, in one line. Empty if all is well.
                type: string
              members:
                description: How many members of each role are healthy, as `ready/wanted`.
                properties:
                  safekeepers:
                    type: string
                  pageServers:
                    type: string
                  replicas:
                    type: string
                  spares:
                    type: string
                    description: Only with `spec.compute.spares`.
                  poolers:
                    type: string
                    description: Only with `spec.pooler`.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              survives:
                description: The largest loss that the lakebase would survive now; see the condition `FaultTolerant`. Absent in a Branch.
                type: string
              spreads:
                description: Safekeepers move without `spec.mustSurvive`. False if an earlier release made the lakebase, or its status
                  was rebuilt.
                type: boolean
              moveAttempts:
                description: The attempts to move a safekeeper since the last one that succeeded.
                properties:
                  count:
                    type: integer
                    format: int64
                  across:
                    description: Whether the last attempt looked for another node or another zone.
                    type: string
                  generation:
                    description: The generation of the spec at the last attempt.
                    type: integer
                    format: int64
                  startedMs:
                    description: When the last attempt began, as Unix time in milliseconds.
                    type: integer
                    format: int64
                  problem:
                    description: Why the last attempt was given up.
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
              auditedDatabases:
                items:
                  type: string
                type: array
                description: 'The databases that have declared pgaudit, and have not removed it with `ensure: absent`. They keep its
                  library loaded.'
              extensionImages:
                additionalProperties:
                  type: string
                type: object
                description: 'The images of extensions that computes have run with, by package; empty for those beside the engine''s
                  image. They stay until `spec.postgres.extensionImages` says `ensure: absent`.'
              imagelessExtensions:
                items:
                  type: string
                type: array
                description: The extensions that were declared under a release without such images. They get one only by `extensionImages`.
              extensions:
                items:
                  description: How a declared extension with a library to load is treated.
                  properties:
                    name:
                      type: string
                    supply:
                      description: Whether the operator makes the settings that an extension needs.
                      type: string
                    databases:
                      description: 'The databases that are unusable without its library. They keep it loaded until they say `ensure:
                        absent`.'
                      items:
                        type: string
                      type: array
                    isDropped:
                      description: All of them have dropped it. Branches may still have it, so the library stays loaded until the entry
                        is deleted.
                      type: boolean
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
                description: The declared extensions with a library to load, except pg_cron, pgaudit and pg_stat_statements.
              replicas:
                description: Number of read replicas that serve queries; for the `scale` subresource.
                type: integer
                format: int64
              selector:
                type: string
                description: 'On Kubernetes: selects the pods of these replicas, for autoscalers.'
              waiting:
                items:
                  type: string
                type: array
              firstErrors:
                description: The repeating errors that `conditions` and `waiting` quote.
                items:
                  description: The first message of an error that repeats. Later messages differ in positions or times, and each would
                    cost a write.
                  properties:
                    member:
                      type: string
                    code:
                      description: The error code of a failed call; empty for the end of the member's process.
                      type: string
                    message:
                      type: string
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              notInForce:
                items:
                  type: string
                type: array
                description: Changes of the manifest that have not taken effect yet, by member. Absent if an older operator wrote the
                  status.
              maintenance:
                description: Only with `spec.maintenance` or the chart's `rollouts.atOnce`, and during `restart`.
                properties:
                  held:
                    description: Absent in a Branch, which follows its lakebase.
                    properties:
                      engineImage:
                        type: string
                      spec:
                        description: Only with `spec.maintenance`.
                        properties:
                          postgresImage:
                            type: string
                          poolerImage:
                            type: string
                          parameters:
                            additionalProperties:
                              type: string
                            description: Those that need a restart.
                            type: object
                          computeResources:
                            description: '`resources` and `autoscale`. They count while parameters wait, which may not fit into less
                              memory, and for the settings of a compute that could not be resized in place.'
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                          overlay:
                            type: object
                            description: Absent if it is too large for the status; it then does not wait.
                            x-kubernetes-preserve-unknown-fields: true
                          others:
                            additionalProperties:
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                            description: The other fields whose change restarts members, by section. A section that is absent does not
                              wait.
                            type: object
                          libraries:
                            additionalProperties:
                              type: string
                            type: object
                            description: The extensions that get settings, each with the databases that these name. Absent if an older
                              operator wrote the status.
                          plainExtensions:
                            description: The extensions that get none, since an earlier release has created them. They do not wait.
                            items:
                              type: string
                            type: array
                          hasTls:
                            type: boolean
                            description: Whether hostnames or client certificates turn TLS on. Absent if an older operator wrote the
                              status.
                          extensionImages:
                            additionalProperties:
                              type: string
                            description: As in the status.
                            type: object
                          awaitedImages:
                            description: The packages that are declared, and not among `extensionImages`.
                            items:
                              type: string
                            type: array
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  requested:
                    description: Identifies a `restart` that has not begun.
                    type: string
                  waiting:
                    description: The changes that wait.
                    items:
                      type: string
                    type: array
                  waitsFor:
                    description: What they wait for.
                    type: string
                  until:
                    description: When the window opens, in UTC, if they wait for that.
                    type: string
                  wantsTurn:
                    description: Only the chart's `rollouts.atOnce` holds the new engine image back.
                    type: boolean
                  rollout:
                    description: Restarts that have begun. They go on after the window has closed.
                    properties:
                      engineImage:
                        description: Set if the rollout brings a new engine image, and so counts towards the chart's `rollouts.atOnce`.
                        type: string
                      mark:
                        description: Identifies the `restart` that is carried out, if any.
                        type: string
                      remaining:
                        type: integer
                        description: The least number of members so far that were not as declared.
                        format: int64
                      progressMs:
                        description: When that number last fell, as Unix time in milliseconds.
                        type: integer
                        format: int64
                      problem:
                        description: Why the rollout counts as failed. The operator keeps trying.
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
                x-kubernetes-preserve-unknown-fields: true
              startedWith:
                description: 'Without `spec.maintenance`: the values whose change restarts members. A window that arrives with a change
                  holds these.'
                properties:
                  postgresImage:
                    type: string
                  poolerImage:
                    type: string
                  parameters:
                    additionalProperties:
                      type: string
                    description: Those that need a restart.
                    type: object
                  computeResources:
                    description: '`resources` and `autoscale`. They count while parameters wait, which may not fit into less memory,
                      and for the settings of a compute that could not be resized in place.'
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  overlay:
                    type: object
                    description: Absent if it is too large for the status; it then does not wait.
                    x-kubernetes-preserve-unknown-fields: true
                  others:
                    additionalProperties:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    description: The other fields whose change restarts members, by section. A section that is absent does not wait.
                    type: object
                  libraries:
                    additionalProperties:
                      type: string
                    type: object
                    description: The extensions that get settings, each with the databases that these name. Absent if an older operator
                      wrote the status.
                  plainExtensions:
                    description: The extensions that get none, since an earlier release has created them. They do not wait.
                    items:
                      type: string
                    type: array
                  hasTls:
                    type: boolean
                    description: Whether hostnames or client certificates turn TLS on. Absent if an older operator wrote the status.
                  extensionImages:
                    additionalProperties:
                      type: string
                    description: As in the status.
                    type: object
                  awaitedImages:
                    description: The packages that are declared, and not among `extensionImages`.
                    items:
                      type: string
                    type: array
                type: object
                x-kubernetes-preserve-unknown-fields: true
              volumes:
                description: 'On Kubernetes: the smallest volume sizes that can still be declared. A size that no volume ever had can
                  be corrected.'
                properties:
                  safekeepers:
                    type: string
                  pageServers:
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
              history:
                description: How far back branches and restores reach, and what that costs.
                properties:
                  beginsMs:
                    description: 0 if the page servers do not know the time.
                    type: integer
                    format: int64
                  sizeBytes:
                    description: Size of the layers that only the history needs.
                    type: integer
                    format: int64
                  walBytes:
                    description: Approximate size of the history's WAL, which is also in object storage.
                    type: integer
                    format: int64
                  keeps:
                    description: The retention in words, as in `1 day`.
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
              deletedDataIn:
                description: What keeps deleted data, in words.
                items:
                  type: string
                type: array
              slots:
                items:
                  description: A logical replication slot, as the primary has last saved it. A size is updated when it has changed by
                    a quarter.
                  properties:
                    name:
                      type: string
                    isValid:
                      description: 'False: its consumer cannot get every change any more.'
                      type: boolean
                    invalidationReason:
                      type: string
                      description: 'Why it is invalid: the word in `pg_replication_slots`, or `ahead_of_wal` if its consumer skips changes.'
                    lagBytes:
                      description: WAL that its consumer has not confirmed.
                      type: integer
                      format: int64
                    heldBytes:
                      description: WAL that the primary and the safekeepers keep for it.
                      type: integer
                      format: int64
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
                description: 'The logical replication slots, 20 at most: the invalid ones, then those that hold the most WAL.'
              migrations:
                items:
                  description: The move of one database from another server, from `migrate start` until it is finished or aborted.
                  properties:
                    database:
                      type: string
                    step:
                      description: As `migrate status` names it.
                      type: string
                    startedMs:
                      description: Unix time in milliseconds.
                      type: integer
                      format: int64
                    isInterrupted:
                      description: True if the migration cannot continue, because of a restore or an upgrade.
                      type: boolean
                    stalledMs:
                      type: integer
                      description: When the lakebase stopped applying the source's changes, so that WAL piles up at the source. Absent
                        while changes are applied, and once the source has no slot for the migration.
                      format: int64
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
                description: The databases that `migrate` is copying into the lakebase. Absent in a Branch.
              crashes:
                items:
                  description: The last crash of a member's PostgreSQL, or the end that its node has put to its pod.
                  properties:
                    member:
                      type: string
                    message:
                      type: string
                    atMs:
                      description: Unix time in milliseconds.
                      type: integer
                      format: int64
                    key:
                      description: Tells this crash from the member's next one.
                      type: string
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
                description: The last crash of each member within a day, newest first.
              awaitsStoreFor:
                type: string
                description: The page server that is stopped for a restart or a sleep as soon as object storage answers.
              backup:
                description: Only with `spec.backup`.
                properties:
                  url:
                    type: string
                  endpoint:
                    type: string
                  sinceMs:
                    description: When backups to this URL began.
                    type: integer
                    format: int64
                  completeMs:
                    description: When the last backup began that got every commit that members had reported by then; 0 if none has.
                    type: integer
                    format: int64
                  branch:
                    description: The UUID of the state that is backed up. A restore or an undo changes it.
                    type: string
                  restoredMs:
                    description: When `branch` last changed; 0 if it never has.
                    type: integer
                    format: int64
                  vanishedMs:
                    description: When a backup last found that earlier ones were gone from the store; 0 if none has.
                    type: integer
                    format: int64
                  lookedUpMs:
                    description: When the store was last asked for the newest backup, between two backups.
                    type: integer
                    format: int64
                  hasLookupFailed:
                    description: That backup was not found. Only the first such failure in a row makes a backup due.
                    type: boolean
                  keepHours:
                    description: How long the next backup is to stay, since a person has asked for it.
                    type: integer
                    format: int64
                  isFullRequested:
                    description: The next verification is to check everything, since a person has asked for it.
                    type: boolean
                  last:
                    description: The last backup that succeeded.
                    properties:
                      number:
                        type: integer
                        format: int64
                      atMs:
                        description: When the backup ended, as Unix time in milliseconds.
                        type: integer
                        format: int64
                      tookMs:
                        type: integer
                        format: int64
                      lsn:
                        type: string
                      newestCommit:
                        description: The time of the newest commit in the backup. Empty if it is unknown.
                        type: string
                      bytes:
                        description: The size of the layers that this backup needs.
                        type: integer
                        format: int64
                      copiedBytes:
                        type: integer
                        format: int64
                      kept:
                        description: The number of backups that are kept.
                        type: integer
                        format: int64
                      keptUntil:
                        description: Until then this backup stays, whatever `keep` says. Empty if only `keep` counts.
                        type: string
                      warning:
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  lastProven:
                    description: The last verification that succeeded.
                    properties:
                      number:
                        description: The number of the backup that was verified.
                        type: integer
                        format: int64
                      atMs:
                        description: When the verification ended, as Unix time in milliseconds.
                        type: integer
                        format: int64
                      tookMs:
                        type: integer
                        format: int64
                      newestCommit:
                        type: string
                      part:
                        type: integer
                        format: int64
                      parts:
                        description: An earlier release divided the tables into this many parts, of which the verification checked `part`.
                        type: integer
                        format: int64
                      relations:
                        type: integer
                        format: int64
                      layers:
                        type: integer
                        format: int64
                      layerBytes:
                        description: The size of the layers that were read.
                        type: integer
                        format: int64
                      tableBytes:
                        description: What the checks of tables and indexes have read, without catalogs.
                        type: integer
                        format: int64
                      scope:
                        description: What was checked, if `proveBudget` has left something to later verifications; otherwise empty.
                        type: string
                      resume:
                        description: Where the next verification goes on.
                        type: string
                      warning:
                        description: What could be checked only in part.
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  backups:
                    description: The job's next run and its failures.
                    properties:
                      running:
                        description: A backup or a verification in progress.
                        properties:
                          key:
                            description: Identifies the job of this run.
                            type: string
                          lsn:
                            description: 'For a backup: the committed position when it began.'
                            type: string
                          lsnMs:
                            description: 'For a backup: no commit behind `lsn` was acknowledged before this time. 0 if that is unknown.'
                            type: integer
                            format: int64
                          unflushed:
                            description: 'For a backup: the page servers that are yet to bring that position to object storage.'
                            items:
                              type: string
                            type: array
                          keepHours:
                            description: 'For a backup: how long it stays, whatever `keep` says.'
                            type: integer
                            format: int64
                          isFull:
                            description: 'For a verification: it has no budget.'
                            type: boolean
                          progress:
                            type: string
                          progressMs:
                            description: When `progress` was last changed.
                            type: integer
                            format: int64
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      ended:
                        description: How many runs have succeeded or failed.
                        type: integer
                        format: int64
                      isRequested:
                        description: Another run begins as soon as possible.
                        type: boolean
                      generation:
                        description: The generation of the spec when the last run began.
                        type: integer
                        format: int64
                      startedMs:
                        type: integer
                        format: int64
                      endedMs:
                        type: integer
                        format: int64
                      nextMs:
                        description: When the next run is due, as Unix time in milliseconds; 0 if none is planned.
                        type: integer
                        format: int64
                      overdueMs:
                        description: From when on the last success counts as old; 0 for never.
                        type: integer
                        format: int64
                      failures:
                        description: Failed runs since the last success.
                        type: integer
                        format: int64
                      timeouts:
                        description: Runs that were stopped at their time limit since the last success. Each doubles the limit.
                        type: integer
                        format: int64
                      evictions:
                        description: Runs since the last success whose pod was evicted, and that were repeated without counting as failures.
                        type: integer
                        format: int64
                      problem:
                        description: Why the last run failed; empty if it succeeded.
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  proofs:
                    description: The job's next run and its failures.
                    properties:
                      running:
                        description: A backup or a verification in progress.
                        properties:
                          key:
                            description: Identifies the job of this run.
                            type: string
                          lsn:
                            description: 'For a backup: the committed position when it began.'
                            type: string
                          lsnMs:
                            description: 'For a backup: no commit behind `lsn` was acknowledged before this time. 0 if that is unknown.'
                            type: integer
                            format: int64
                          unflushed:
                            description: 'For a backup: the page servers that are yet to bring that position to object storage.'
                            items:
                              type: string
                            type: array
                          keepHours:
                            description: 'For a backup: how long it stays, whatever `keep` says.'
                            type: integer
                            format: int64
                          isFull:
                            description: 'For a verification: it has no budget.'
                            type: boolean
                          progress:
                            type: string
                          progressMs:
                            description: When `progress` was last changed.
                            type: integer
                            format: int64
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      ended:
                        description: How many runs have succeeded or failed.
                        type: integer
                        format: int64
                      isRequested:
                        description: Another run begins as soon as possible.
                        type: boolean
                      generation:
                        description: The generation of the spec when the last run began.
                        type: integer
                        format: int64
                      startedMs:
                        type: integer
                        format: int64
                      endedMs:
                        type: integer
                        format: int64
                      nextMs:
                        description: When the next run is due, as Unix time in milliseconds; 0 if none is planned.
                        type: integer
                        format: int64
                      overdueMs:
                        description: From when on the last success counts as old; 0 for never.
                        type: integer
                        format: int64
                      failures:
                        description: Failed runs since the last success.
                        type: integer
                        format: int64
                      timeouts:
                        description: Runs that were stopped at their time limit since the last success. Each doubles the limit.
                        type: integer
                        format: int64
                      evictions:
                        description: Runs since the last success whose pod was evicted, and that were repeated without counting as failures.
                        type: integer
                        format: int64
                      problem:
                        description: Why the last run failed; empty if it succeeded.
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
                x-kubernetes-preserve-unknown-fields: true
              stream:
                description: Only with `spec.backup.stream`, or after a standby has taken over.
                properties:
                  url:
                    type: string
                  shipper:
                    description: The member that writes the stream; empty while none is needed.
                    type: string
                  sealedBy:
                    description: UUID of the lakebase that has taken over. This one is then fenced, whatever its manifest says.
                    type: string
                  hasHandedOver:
                    description: The seal has followed a handover, so the stream has all commits.
                    type: boolean
                  revival:
                    description: The request for which the seal is being withdrawn.
                    type: string
                  revivalMs:
                    type: integer
                    format: int64
                  handover:
                    description: A planned move that the standby has not completed yet.
                    properties:
                      phase:
                        description: The current phase of a planned move, at its source. There is no primary in any of them.
                        type: string
                      number:
                        type: integer
                        format: int64
                      request:
                        type: string
                      oldPrimary:
                        type: string
                      sinceMs:
                        description: When it began, or when its cancellation was last tried.
                        type: integer
                        format: int64
                      endOfLog:
                        type: string
                      problem:
                        description: Why it is being cancelled.
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  cancelled:
                    description: The number of the last handover that was cancelled, or that the seal has.
                    type: integer
                    format: int64
                  maxLossMs:
                    description: The `maxLoss` that all computes obey, so that the stream may promise it.
                    type: integer
                    format: int64
                  withdrawingMs:
                    description: Since when the stream is to promise no limit any more; 0 once the shipper has confirmed that.
                    type: integer
                    format: int64
                  returnedMs:
                    description: Since when PostgreSQL's start waits for a look at the stream, because most safekeepers had stopped;
                      otherwise 0.
                    type: integer
                    format: int64
                  outline:
                    description: The outline of the manifest that was last to be stored beside the backups, for a standby to compare.
                    properties:
                      digest:
                        type: string
                      sinceMs:
                        description: When its job began, or failed.
                        type: integer
                        format: int64
                      isRunning:
                        type: boolean
                      problem:
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                type: object
                x-kubernetes-preserve-unknown-fields: true
              standby:
                description: Only with `spec.standby`.
                properties:
                  source:
                    type: string
                  sinceMs:
                    type: integer
                    format: int64
                  generation:
                    description: The generation of the spec when the last look ended.
                    type: integer
                    format: int64
                  lookedMs:
                    description: When the last look at the stream ended.
                    type: integer
                    format: int64
                  isLookDue:
                    type: boolean
                  lookProblem:
                    type: string
                  reach:
                    description: What the last successful look found.
                    properties:
                      completeMs:
                        description: It would have every commit from before this time; 0 if that is unknown.
                        type: integer
                        format: int64
                      hasGap:
                        description: Later commits are in the stream, but cannot be restored without a new backup.
                        type: boolean
                      isEnded:
                        description: The source has handed over, so the stream has all of its commits.
                        type: boolean
                      sealedBy:
                        type: string
                      maxLossMs:
                        description: The source acknowledges no commit later than this behind the stream; 0 if it has no `maxLoss`.
                        type: integer
                        format: int64
                      handover:
                        description: The number of the source's last planned move or revival.
                        type: integer
                        format: int64
                      of:
                        description: The source's UUID. Empty if the engine is too old to check a takeover, and then so are the following
                          fields.
                        type: string
                      missing:
                        description: The number of an object that the stream lacks. The fields above then describe a restore that ends
                          before it.
                        type: integer
                        format: int64
                      obstacle:
                        description: Any other reason why a takeover would fail.
                        type: string
                      isEchoed:
                        type: boolean
                        description: Whether the source answers this standby's probes, and so would see a seal. Absent until it has
                          had time to.
                      isProvisional:
                        description: The lakebase `sealedBy` has not started, so the source or another standby can still take its place.
                        type: boolean
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  verificationMs:
                    description: When the last verification ended.
                    type: integer
                    format: int64
                  verificationProblem:
                    type: string
                  verificationResume:
                    description: Where the next verification goes on.
                    type: string
                  isVerificationDue:
                    type: boolean
                  comparedMs:
                    description: '`looked_ms` of the last look after which the logins were compared with the source''s; 0 before the
                      first verification.'
                    type: integer
                    format: int64
                  loginProblem:
                    description: 'How the logins differ from the source''s. After the promotion: what it found for the owner and the
                      superuser.'
                    type: string
                  manifestDifferences:
                    items:
                      type: string
                    type: array
                    description: How the manifest differed from the source's at the last look. Absent if the two could not be compared.
                  cluster:
                    description: The UUID that this lakebase gets, chosen at the first request to promote it.
                    type: string
                  promotion:
                    description: The request for which the stream is being sealed.
                    type: string
                  promotionMs:
                    type: integer
                    format: int64
                  isPlanned:
                    type: boolean
                  acceptedMissing:
                    description: The missing object before which the promotion was asked to end.
                    type: integer
                    format: int64
                  seal:
                    description: What the sealed stream has, in words. Once this is set, the standby becomes an ordinary lakebase.
                    type: string
                  sealed:
                    description: What a promotion has reported, and therefore restores.
                    properties:
                      backup:
                        type: integer
                        format: int64
                      lastObject:
                        description: The seal's number. Both numbers are 0 if a lost status had them.
                        type: integer
                        format: int64
                      of:
                        description: The source's UUID.
                        type: string
                      missing:
                        description: The restore ends before this object, if that is still missing.
                        type: integer
                        format: int64
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  sealedMs:
                    type: integer
                    format: int64
                  isLimitDeferred:
                    description: Its own `maxLoss` waits until its own stream has been current, whose bucket may be in the lost region.
                    type: boolean
                  isStreamUnwritten:
                    description: Since its promotion it has written neither a stream nor a backup, so no standby can have taken over
                      from it.
                    type: boolean
                type: object
                x-kubernetes-preserve-unknown-fields: true
              borrowing:
                description: Only with `spec.bootstrap.restore`, once a page server has reported.
                properties:
                  bytes:
                    description: What is left to copy from the backup. At 0 the lakebase no longer needs the backup or its credentials.
                    type: integer
                    format: int64
                  atMs:
                    description: When `bytes` was noted.
                    type: integer
                    format: int64
                  problem:
                    description: Why the copy does not go on; empty if it does.
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
              origin:
                description: Only in a Branch.
                properties:
                  parent:
                    description: Name of the lakebase or the branch that it was made of.
                    type: string
                  lsn:
                    type: string
                  at:
                    description: The point in time at which the branch begins, in UTC.
                    type: string
                  expires:
                    description: 'When the branch is removed, in UTC; empty: never.'
                    type: string
                  holdsAlone:
                    description: What removing this branch frees in object storage, as in `12Mi`.
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
              branches:
                description: In a LakebaseCluster, all its branches; in a Branch, its children that are still being created.
                items:
                  description: A named branch, as the lakebase and the branch's parent know it.
                  properties:
                    name:
                      type: string
                    branch:
                      type: string
                    state:
                      description: How far a branch is in storage.
                      type: string
                    uid:
                      description: 'The Branch''s `metadata.uid`, if that is not `branch`: the Branch was restored from a backup, or
                        has `spec.id`.'
                      type: string
                    parent:
                      description: Name of the branch that it was made of; empty for the lakebase itself.
                      type: string
                    parentBranch:
                      description: The branch whose log has `lsn`.
                      type: string
                    lsn:
                      description: The branch began with all that its parent had committed up to this position.
                      type: string
                    atMs:
                      description: The time that belongs to `lsn`; 0 if it is unknown.
                      type: integer
                      format: int64
                    expiresMs:
                      description: '0: never.'
                      type: integer
                      format: int64
                    hasSubscriptions:
                      description: The parent may have had subscriptions at `lsn`.
                      type: boolean
                    aloneBytes:
                      type: integer
                      description: 'Layers that no other branch needs: what removing this branch frees. Absent until they are counted.'
                      format: int64
                    problem:
                      description: Why the branch is refused, or what it waits for.
                      type: string
                    failedCall:
                      description: The error that `problem` quotes, if any.
                      properties:
                        member:
                          type: string
                        code:
                          description: The error code of a failed call; empty for the end of the member's process.
                          type: string
                        message:
                          type: string
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              branchListVersion:
                description: Version of the branch list in object storage that this status follows; 0 until the first branch or restore.
                type: integer
                format: int64
              removing:
                description: UUIDs of the branches and states whose data is being removed.
                items:
                  type: string
                type: array
              firstFreeShard:
                description: No state of this lakebase has a shard with this or a higher number; 0 until the first restore.
                type: integer
                format: int64
              restore:
                description: A restore, an undo or a major upgrade in progress.
                properties:
                  kind:
                    description: Where a restore leads.
                    type: string
                  phase:
                    description: The current phase of a restore or an undo. Clients go on with the old state until `fence`.
                    type: string
                  request:
                    type: string
                  fromBranch:
                    type: string
                  branch:
                    description: UUID of the state that is to serve.
                    type: string
                  lsn:
                    type: string
                  atMs:
                    type: integer
                    format: int64
                  hasSubscriptions:
                    type: boolean
                  lacksEarlier:
                    description: The records of earlier restores could not be read from the state that is left.
                    type: boolean
                  firstShard:
                    description: The number of the restored state's first shard.
                    type: integer
                    format: int64
                  successor:
                    description: The grants of the state that is to serve, in the phases `start` and `commit`.
                    properties:
                      identity:
                        description: The UUIDs by which the engine knows this lakebase.
                        properties:
                          cluster:
                            type: string
                          branch:
                            type: string
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      bootstrap:
                        description: Progress of the lakebase's creation.
                        properties:
                          importAttempts:
                            description: How often the import was started for the generation of the spec in `importGeneration`.
                            type: integer
                            format: int64
                          importGeneration:
                            type: integer
                            format: int64
                          logCreated:
                            description: The log was seen on a majority of safekeepers. From then on, an empty safekeeper has lost its
                              data.
                            type: boolean
                          declared:
                            description: The declared user and database exist, and so do the operator's objects in the schema `lakebase`.
                            type: boolean
                          isFromBackup:
                            description: The pages are those of a backup, so the database is prepared like a branch before clients may
                              connect.
                            type: boolean
                          isPrepared:
                            description: 'In a branch or a restored state: the primary runs with the declared settings, and clients
                              may connect.'
                            type: boolean
                          warning:
                            description: 'In a branch or a restored state: names the prepared transactions that it began with. After
                              an import: what was left out.'
                            type: string
                          hasRunStatements:
                            description: 'In a branch: its database has a record of `onCreateSQL`, even if the spec has none.'
                            type: boolean
                          preparedLsn:
                            type: string
                          preparedMs:
                            description: 'In a branch with `onCreateSQL`: a position and a time behind those statements. No branch is
                              made of an earlier moment.'
                            type: integer
                            format: int64
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      postgresMajor:
                        description: The major version of PostgreSQL that runs.
                        type: integer
                        format: int64
                      term:
                        description: The number of the current primary's term. During a failover it is the new primary's.
                        type: integer
                        format: int64
                      fencedTerm:
                        description: The last term that was granted to no writer, because `spec.fenced` was true or the lakebase fell
                          asleep.
                        type: integer
                        format: int64
                      primary:
                        description: The primary's name. During a failover it is the old primary.
                        type: string
                      unproven:
                        description: Earlier writers whose read leases may still be valid, until the current one has a lease. `?` is
                          an unknown writer.
                        items:
                          type: string
                        type: array
                      computes:
                        items:
                          description: A compute that should exist, and its UUID as a writer, to which terms are granted.
                          properties:
                            name:
                              type: string
                            writer:
                              type: string
                            isSpare:
                              description: The compute runs no PostgreSQL unless it is the primary. This never changes, so a failover
                                to it restarts no pod.
                              type: boolean
                            drainsSinceMs:
                              type: integer
                              description: Since this Unix time in milliseconds, the replica gets no new clients. It is removed when
                                its sessions have ended.
                              format: int64
                            drainsForRestart:
                              description: The replica is then restarted instead.
                              type: boolean
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        type: array
                      safekeepers:
                        items:
                          description: A safekeeper that should exist. After its disk is lost, its number and name are never reused.
                          properties:
                            name:
                              type: string
                            member:
                              type: integer
                              format: int64
                            disk:
                              description: Identity of the disk, as reported by the safekeeper; empty until the first report.
                              type: string
                            restarts:
                              description: Restarts because its disk had failed, or `apart` had changed before it had a node.
                              type: integer
                              format: int64
                            isOnTrial:
                              description: Recently restarted after a disk failure. If the disk fails again, it counts as lost.
                              type: boolean
                            isStandIn:
                              description: It replaces an absent one that may come back, so it waits for a node of its own.
                              type: boolean
                            isMoving:
                              description: The safekeeper takes the place of a healthy one that shares its node or zone with too many
                                others.
                              type: boolean
                            apart:
                              description: Applies until the safekeeper has a disk.
                              properties:
                                across:
                                  description: '`Node` or `Zone`.'
                                  type: string
                                most:
                                  description: The most safekeepers in one of those, the new one included.
                                  type: integer
                                  format: int64
                                among:
                                  description: 'The safekeepers that count; empty: all. A former member may stay for a day, for an undo.'
                                  items:
                                    type: string
                                  type: array
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                            sleptOn:
                              type: string
                              description: The safekeeper's node when it was last stopped for a sleep.
                            hasPortableDisk:
                              description: It has run on two nodes with the same disk, so a drain of its node need not end a sleep.
                              type: boolean
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        type: array
                      membership:
                        description: A numbered list of the log's safekeepers. It is joint while `newMembers` is set.
                        properties:
                          generation:
                            type: integer
                            format: int64
                          members:
                            items:
                              description: A safekeeper in a membership configuration.
                              properties:
                                member:
                                  type: integer
                                  format: int64
                                disk:
                                  type: string
                                address:
                                  type: string
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                            type: array
                          newMembers:
                            items:
                              description: A safekeeper in a membership configuration.
                              properties:
                                member:
                                  type: integer
                                  format: int64
                                disk:
                                  type: string
                                address:
                                  type: string
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                            type: array
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      shards:
                        description: The shards that computes read from, in the order of their ranges.
                        items:
                          description: A shard and the generation of its owner.
                          properties:
                            shard:
                              type: integer
                              format: int64
                            begin:
                              type: integer
                              format: int64
                            end:
                              type: integer
                              format: int64
                            generation:
                              type: integer
                              format: int64
                            disk:
                              description: The volume on which this generation began; empty until the operator has seen it.
                              type: string
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        type: array
                      shardMapVersion:
                        description: Version of the map that computes get. It rises with each change of `shards`, new generations included.
                        type: integer
                        format: int64
                      storedMapVersion:
                        description: Version of the shard map in object storage that this status follows; 0 until the shards first change.
                        type: integer
                        format: int64
                      nextShard:
                        description: The first shard number that the stored map has not used; 0 until the shards first change.
                        type: integer
                        format: int64
                      resharding:
                        description: A change of the shards in progress.
                        properties:
                          phase:
                            description: The current phase of a change of the shards, in which new shards (heirs) take the place of
                              others (their parents).
                            type: string
                          cause:
                            description: Why the shards change.
                            type: string
                          fromShards:
                            type: integer
                            format: int64
                          toShards:
                            description: The number of shards after the change.
                            type: integer
                            format: int64
                          joining:
                            description: The heirs, until computes are given them.
                            items:
                              description: A shard and the generation of its owner.
                              properties:
                                shard:
                                  type: integer
                                  format: int64
                                begin:
                                  type: integer
                                  format: int64
                                end:
                                  type: integer
                                  format: int64
                                generation:
                                  type: integer
                                  format: int64
                                disk:
                                  description: The volume on which this generation began; empty until the operator has seen it.
                                  type: string
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                            type: array
                          leaving:
                            description: The parents after the switch, or the heirs of a change that was given up.
                            items:
                              type: integer
                              format: int64
                            type: array
                          problem:
                            description: Why the change is given up; empty if it is not, or is merely not wanted any more.
                            type: string
                          generation:
                            description: The generation of the spec when the change began or failed.
                            type: integer
                            format: int64
                          startedMs:
                            description: Unix time in milliseconds.
                            type: integer
                            format: int64
                          storedMs:
                            description: When the operator learned that the heirs are stored; their time to get ready counts from here.
                            type: integer
                            format: int64
                          switchedMs:
                            type: integer
                            description: When the operator learned of the switch; absent before the switch, and in a change that was
                              given up.
                            format: int64
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      lastResharding:
                        description: A change of the shards that has ended.
                        properties:
                          cause:
                            description: Why the shards change.
                            type: string
                          fromShards:
                            type: integer
                            format: int64
                          toShards:
                            type: integer
                            format: int64
                          isDone:
                            description: 'False: the change was given up.'
                            type: boolean
                          problem:
                            description: Why the change failed; empty if it is done, or was not wanted any more.
                            type: string
                          generation:
                            description: The generation of the spec when the change began or failed.
                            type: integer
                            format: int64
                          milliseconds:
                            type: integer
                            format: int64
                          finishedMs:
                            description: Unix time in milliseconds.
                            type: integer
                            format: int64
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      stripeBlocks:
                        description: Blocks per stripe, as in `cluster.json`. It never changes in a lakebase.
                        type: integer
                        format: int64
                      failover:
                        description: A failover or switchover in progress.
                        properties:
                          phase:
                            description: The current phase of a change of the writer. The change begins when it is recorded here, and
                              ends with `switch`.
                            type: string
                          cause:
                            description: Why the writer changes.
                            type: string
                          signals:
                            items:
                              description: A sign that the primary is gone. Several signals from the same source count as one.
                              type: string
                            type: array
                          fromPrimary:
                            type: string
                          fromTerm:
                            type: integer
                            format: int64
                          predecessors:
                            description: Computes that may have been the writer before; each must be proven to have ended. `?` stands
                              for an unknown writer.
                            items:
                              type: string
                            type: array
                          target:
                            type: string
                          writer:
                            description: The target's UUID as a writer.
                            type: string
                          term:
                            type: integer
                            format: int64
                          request:
                            description: Identifier of the request that caused the change, if any.
                            type: string
                          startedMs:
                            description: Unix time in milliseconds; for information only.
                            type: integer
                            format: int64
                          phaseStartedMs:
                            type: integer
                            format: int64
                          detectMs:
                            description: Milliseconds from the first sign that the primary was gone until the change was recorded.
                            type: integer
                            format: int64
                          milliseconds:
                            additionalProperties:
                              type: integer
                              format: int64
                            description: How long each finished phase took.
                            type: object
                          fenced:
                            description: The answers of a majority of safekeepers to the fence; set from the phase `promote` on.
                            items:
                              description: What one safekeeper answered to the fence.
                              properties:
                                member:
                                  type: integer
                                  format: int64
                                flushLsn:
                                  type: string
                                lastTerm:
                                  type: integer
                                  format: int64
                                lastAttempt:
                                  type: integer
                                  format: int64
                                generation:
                                  type: integer
                                  format: int64
                                promiseRemainingMs:
                                  type: integer
                                  format: int64
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                            type: array
                          endOfLog:
                            description: The highest WAL position among the fenced majority. No commit lies beyond it.
                            type: string
                          highestCommitLsnSeen:
                            type: string
                          predecessorEnded:
                            description: The grant told the target that all predecessors have ended, so it need not wait for their read
                              leases.
                            type: boolean
                          acceptLostCommits:
                            description: A person has allowed the change to go on although the log ends below a reported commit.
                            type: boolean
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      commitLsn:
                        description: The committed WAL position when the status last changed for another reason.
                        type: string
                      failovers:
                        description: The last five failovers and switchovers, newest first.
                        items:
                          description: A finished change of the writer.
                          properties:
                            cause:
                              description: Why the writer changes.
                              type: string
                            signals:
                              items:
                                description: A sign that the primary is gone. Several signals from the same source count as one.
                                type: string
                              type: array
                            from:
                              description: The primary and the term before or after a finished change of the writer.
                              properties:
                                primary:
                                  type: string
                                term:
                                  type: integer
                                  format: int64
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                            to:
                              description: The primary and the term before or after a finished change of the writer.
                              properties:
                                primary:
                                  type: string
                                term:
                                  type: integer
                                  format: int64
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                            request:
                              description: Identifier of the request that caused the change, if any.
                              type: string
                            endOfLog:
                              type: string
                            milliseconds:
                              additionalProperties:
                                type: integer
                                format: int64
                              type: object
                            highestCommitLsnSeen:
                              type: string
                            acknowledgedCommitsLost:
                              type: integer
                              description: 0 if the new primary has every commit that any member reported. Absent if that could not
                                be verified.
                              format: int64
                            finishedMs:
                              description: When the change finished, as Unix time in milliseconds.
                              type: integer
                              format: int64
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        type: array
                      entries:
                        items:
                          description: What became of a declared role or database.
                          properties:
                            entry:
                              description: '`role NAME`, `database NAME` or `Database NAMESPACE/NAME`.'
                              type: string
                            digest:
                              description: Digest of the entry that was applied last. Empty while a change is being applied.
                              type: string
                            attributesDigest:
                              description: Digest of a role's entry without `passwordSecret`, or of a drop, if all that was applied.
                                While it fits, only the password is set.
                              type: string
                            generation:
                              description: The generation of the spec at the last failed attempt. A later one brings another attempt
                                at once.
                              type: integer
                              format: int64
                            passwordVersion:
                              description: The version of the Secret or file that was applied last. It is not derived from the password.
                              type: string
                            keepsPassword:
                              description: A promotion has found this version unconfirmed, so it does not replace the password that
                                the role has.
                              type: boolean
                            inherited:
                              description: Set until the entry is in force, or is changed.
                              type: string
                            inheritedForm:
                              description: Digest of the entry that was inherited.
                              type: string
                            isRecent:
                              description: It was applied by a release that records that in the database.
                              type: boolean
                            problem:
                              type: string
                            failures:
                              description: Failed attempts in a row.
                              type: integer
                              format: int64
                            failedMs:
                              description: Unix time of the last failed attempt, in milliseconds.
                              type: integer
                              format: int64
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        type: array
                        description: Only with `spec.roles`, `spec.databases`, `spec.pooler` or a `Database`.
                      ledgerSerial:
                        description: The version of the database's own record of entries that `entries` goes with.
                        type: integer
                        format: int64
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  upgrade:
                    description: What a restore has besides if it is a major upgrade. The old state then has no writer from the start.
                    properties:
                      toMajor:
                        type: integer
                        format: int64
                      limitMs:
                        description: The upgrade is given up if writes have waited for this long, and it has not reached the phase `commit`.
                        type: integer
                        format: int64
                      oldPrimary:
                        type: string
                      endOfLog:
                        description: The position behind the old state's last commit; empty until its primary has stopped and its log
                          is fenced.
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  startedMs:
                    type: integer
                    format: int64
                  phaseStartedMs:
                    description: Unix time in milliseconds.
                    type: integer
                    format: int64
                type: object
                x-kubernetes-preserve-unknown-fields: true
              restoreAnswer:
                description: The answer to the last request for a preview, or to the last request for a restore or an undo that was
                  refused.
                properties:
                  request:
                    type: string
                  problem:
                    description: Why the request is refused; then the other fields mean nothing.
                    type: string
                  branch:
                    description: The state that serves now.
                    type: string
                  lsn:
                    description: The position that a restore would lead to.
                    type: string
                  commitMs:
                    description: The last commit that would stay; 0 if its time is unknown.
                    type: integer
                    format: int64
                  newestLsn:
                    type: string
                  newestCommitMs:
                    type: integer
                    format: int64
                  commitsAfter:
                    description: About this many transactions have ended after `lsn`.
                    type: integer
                    format: int64
                type: object
                x-kubernetes-preserve-unknown-fields: true
              restores:
                description: The last restores and undos, newest first.
                items:
                  description: A restore or an undo that has ended.
                  properties:
                    kind:
                      description: Where a restore leads.
                      type: string
                    request:
                      type: string
                    problem:
                      description: Why it failed; then the database is as it was. Empty if it is done.
                      type: string
                    fromBranch:
                      description: The state that was left.
                      type: string
                    branch:
                      description: The state that serves since.
                      type: string
                    lsn:
                      description: The database has every commit of `branch` up to this position.
                      type: string
                    atMs:
                      description: The database is as of this time; 0 if it is unknown.
                      type: integer
                      format: int64
                    lostAfterLsn:
                      type: string
                    endOfLog:
                      description: The commits of `fromBranch` after `lostAfterLsn`, up to this position, are only in the kept state.
                      type: string
                    standstillMs:
                      description: 'From the poolers'' pause, or else the switch, until connections came through the read-write endpoint.
                        0: unknown.'
                      type: integer
                      format: int64
                    switchedMs:
                      description: When the operator decided to fence the old log; 0 in the record of an older operator.
                      type: integer
                      format: int64
                    lacksEarlier:
                      description: Records of earlier restores may be missing, so times before this one are refused.
                      type: boolean
                    upgradedTo:
                      description: The major version of PostgreSQL, if this restore was an upgrade; otherwise 0.
                      type: integer
                      format: int64
                    milliseconds:
                      type: integer
                      format: int64
                    finishedMs:
                      type: integer
                      format: int64
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              savedRestores:
                description: Names the newest of `restores` that the database has a copy of.
                type: string
              lacksRestores:
                description: The status was lost or out of date, and that copy is yet to be read.
                type: boolean
              reopening:
                description: The last restore or undo has taken effect, but some clients may not reach the new primary yet.
                properties:
                  closedMs:
                    description: Since when writes stand still.
                    type: integer
                    format: int64
                  reachedMs:
                    description: Since when all probes of the read-write endpoint have succeeded; 0 if the last one failed.
                    type: integer
                    format: int64
                type: object
                x-kubernetes-preserve-unknown-fields: true
              kept:
                description: The states that an undo can return to, the most recently replaced first.
                items:
                  description: A state of the database that a restore or an undo has left. Its log is fenced, and an undo can return
                    to it.
                  properties:
                    branch:
                      type: string
                    term:
                      description: The term, granted to no writer, that fences the log.
                      type: integer
                      format: int64
                    endOfLog:
                      description: No commit of this state lies beyond this position; empty until a majority of the safekeepers is fenced.
                      type: string
                    leftMs:
                      type: integer
                      format: int64
                    untilMs:
                      description: When the state is removed.
                      type: integer
                      format: int64
                    hasSubscriptions:
                      description: False if its primary had no enabled subscription when the state was left. That saves an undo a restart.
                      type: boolean
                    slots:
                      items:
                        type: string
                      type: array
                      description: 'The logical slots that an undo brings back: no state has served a slot of their name since. It drops
                        all others.'
                    aloneBytes:
                      type: integer
                      description: Layers that only this state needs. Absent until they are counted.
                      format: int64
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                type: array
              sleep:
                description: Absent while the lakebase is awake; the condition `Asleep` then says why.
                properties:
                  phase:
                    description: How far a lakebase is on its way into sleep, or out of it.
                    type: string
                  sinceMs:
                    description: When the phase began, as Unix time in milliseconds.
                    type: integer
                    format: int64
                  commitLsn:
                    description: 'In the phase `asleep`: the last commit before the computes were removed.'
                    type: string
                  storage:
                    description: In the phase `asleep`, with `compute.storageSleepAfter`.
                    properties:
                      sinceMs:
                        description: When they were last needed, or were stopped, as Unix time in milliseconds.
                        type: integer
                        format: int64
                      lsn:
                        description: The position up to which they upload, or have uploaded. Empty while they only run.
                        type: string
                      unflushed:
                        description: The page servers that have not confirmed that upload yet.
                        items:
                          type: string
                        type: array
                      isStopped:
                        type: boolean
                      withoutSafekeepers:
                        description: 'The page servers are gone, and no safekeeper is polled. In a LakebaseCluster: no branch needs
                          them, so they are stopped.'
                        type: boolean
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  eraseLakeMs:
                    type: integer
                    description: When it wakes to erase deleted rows from the lake.
                    format: int64
                type: object
                x-kubernetes-preserve-unknown-fields: true
              upkeepMs:
                type: integer
                description: 'With `compute.storageSleepAfter`: the page servers'' last long run.'
                format: int64
              erasure:
                description: The last pass in which the page servers erased deleted data.
                properties:
                  triedMs:
                    type: integer
                    format: int64
                  lsn:
                    type: string
                  sinceMs:
                    type: integer
                    format: int64
                  isBehind:
                    type: boolean
                type: object
                x-kubernetes-preserve-unknown-fields: true
              doorForBranches:
                type: string
                description: 'On Kubernetes: the lakebase''s proxy, if it holds the clients of its branches, too.'
              pause:
                description: The poolers hold new transactions, because the primary is about to change or restart.
                properties:
                  startedMs:
                    description: Unix time in milliseconds.
                    type: integer
                    format: int64
                  isRepeated:
                    description: An earlier pause for this change ran out, for example while the operator was away. There is no third
                      one.
                    type: boolean
                type: object
                x-kubernetes-preserve-unknown-fields: true
              restartedTerm:
                description: The term whose primary the operator is restarting in place; otherwise 0.
                type: integer
                format: int64
            type: object
            x-kubernetes-preserve-unknown-fields: true
            default:
              observedGeneration: -1
        x-kubernetes-validations:
        - rule: self.metadata.name.matches('^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$')
          message: 'metadata.name: 1 to 40 characters a-z, 0-9 and ''-'', beginning with a letter, not ending with ''-'''
        - rule: '!self.metadata.name.endsWith(''-sk'') && !self.metadata.name.endsWith(''-ps'')'
          message: 'metadata.name: has a reserved ending: write a name without -sk or -ps at its end'
        - rule: self.metadata.name != self.spec.cluster
          message: 'metadata.name: the lakebase''s members have this name already: write another one'
        - rule: '!has(self.spec.parent) || (self.spec.parent != self.metadata.name && self.spec.parent != self.spec.cluster)'
          message: 'spec.parent: name another Branch, or leave it out for the lakebase'
        - rule: '!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.isPrepared) && self.status.bootstrap.isPrepared)
            || (has(self.spec.onCreateSQL) ? self.spec.onCreateSQL : []) == (has(oldSelf.spec.onCreateSQL) ? oldSelf.spec.onCreateSQL
            : [])'
          message: 'spec.onCreateSQL: it was carried out when the branch was made: leave it as it was, or make another Branch'
        - rule: '(has(self.spec.cluster) ? self.spec.cluster : '''') == (has(oldSelf.spec.cluster) ? oldSelf.spec.cluster : '''')'
          message: 'spec.cluster: it says which data the branch has, and cannot change: make another Branch'
        - rule: '(has(self.spec.parent) ? self.spec.parent : '''') == (has(oldSelf.spec.parent) ? oldSelf.spec.parent : '''')'
          message: 'spec.parent: it says which data the branch has, and cannot change: make another Branch'
        - rule: '(has(self.spec.at) ? self.spec.at : '''') == (has(oldSelf.spec.at) ? oldSelf.spec.at : '''')'
          message: 'spec.at: it says which data the branch has, and cannot change: make another Branch'
        - rule: '(has(self.spec.id) ? self.spec.id : '''') == (has(oldSelf.spec.id) ? oldSelf.spec.id : '''')'
          message: 'spec.id: it says which data the branch has, and cannot change: make another Branch'
    additionalPrinterColumns:
    - name: Cluster
      type: string
      jsonPath: .spec.cluster
    - name: Parent
      type: string
      jsonPath: .status.origin.parent
    - name: At
      type: string
      jsonPath: .status.origin.at
    - name: Position
      type: string
      jsonPath: .status.origin.lsn
      priority: 1
    - name: Phase
      type: string
      jsonPath: .status.phase
    - name: Holds alone
      type: string
      jsonPath: .status.origin.holdsAlone
    - name: Expires
      type: string
      jsonPath: .status.origin.expires
    - name: Primary
      type: string
      jsonPath: .status.primary
      priority: 1
    - name: Reason
      type: string
      jsonPath: .status.summary
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    subresources:
      status: {}
      scale:
        specReplicasPath: .spec.compute.replicas
        statusReplicasPath: .status.replicas
        labelSelectorPath: .status.selector
