# Generated from operator/src/lakebase_operator/api: edit the models there, and run `make generate`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: lakebaseclusters.lakebase.dev
spec:
  group: lakebase.dev
  names:
    kind: LakebaseCluster
    listKind: LakebaseClusterList
    plural: lakebaseclusters
    singular: lakebasecluster
    categories:
    - lakebases
    shortNames:
    - lakebase
    - lb
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: A PostgreSQL primary with read replicas, on storage that outlives them.
        required:
        - spec
        properties:
          spec:
            description: What the user declares.
            properties:
              size:
                description: 'Sets the members'' requests, limits and disks, one replica, and the shards, unless you write these fields.
                  Unset: small requests, no limits, and each field''s own default.'
                enum:
                - small
                - medium
                - large
                type: string
              postgres:
                description: The PostgreSQL that computes run.
                properties:
                  majorVersion:
                    description: The major version of a new database. To upgrade an existing one, run `lakebase upgrade`; changing this
                      field is not enough.
                    enum:
                    - 17
                    - 18
                    type: integer
                    format: int64
                    default: 17
                  image:
                    description: 'Container image of the computes, on Kubernetes. Empty: the operator''s default engine image.'
                    type: string
                  extensionImages:
                    description: 'On Kubernetes: other images for extensions, and extensions that no database declares. Without `image`
                      above, a declared extension that Debian has needs no entry here. A change restarts the computes one by one.'
                    items:
                      description: An extension whose files the computes get from an image.
                      properties:
                        name:
                          description: The name of the extension, or that of Debian's package without `postgresql-17-`.
                          maxLength: 48
                          pattern: ^[a-z0-9]+([-_.][a-z0-9]+)*$
                          type: string
                        image:
                          maxLength: 500
                          pattern: ^[A-Za-z0-9][-A-Za-z0-9_.:/@]*$
                          type: string
                          description: 'An image in CloudNativePG''s layout. Unset: the one that `make images` builds, beside the engine''s
                            image.'
                        majorVersion:
                          enum:
                          - 17
                          - 18
                          type: integer
                          description: The major version that `image` is for.
                          format: int64
                        ensure:
                          description: '`absent` takes the image from the computes and all branches, once no database declares or loads
                            the extension. Deleting an entry does not.'
                          enum:
                          - present
                          - absent
                          type: string
                          default: present
                      required:
                      - name
                      type: object
                      x-kubernetes-validations:
                      - message: 'an image is for one major version of PostgreSQL: write both image and majorVersion, or neither'
                        rule: has(self.image) == has(self.majorVersion)
                      - message: 'ensure: absent removes the images of all major versions: leave image and majorVersion out'
                        rule: '!(has(self.image) && has(self.ensure) && self.ensure == ''absent'')'
                    maxItems: 100
                    type: array
                  allowUntestedMinor:
                    description: Skip the compatibility check that runs before a PostgreSQL minor release is started that Lakebase was
                      not tested with.
                    type: boolean
                  hba:
                    description: Lines of `pg_hba.conf`. They come before the default rule, which requires a password. A change needs
                      no restart.
                    items:
                      type: string
                    maxItems: 100
                    type: array
                  superuserAccess:
                    description: Whether `postgres` may connect over the network, with the password of the Secret NAME-superuser.
                    type: boolean
                  parameters:
                    additionalProperties:
                      type: string
                    description: PostgreSQL settings; write each value as a string. Changing a setting that needs a restart restarts
                      the computes one by one. `synchronous_standby_names` is refused, and so is another value for a setting that Lakebase
                      fixes, such as `fsync`.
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
                  metrics:
                    description: What computes serve at `/metrics/postgres`. A change restarts nothing.
                    properties:
                      enabled:
                        description: False turns these metrics off. They reveal database and table names, and their port needs no login.
                        type: boolean
                        default: true
                      queries:
                        items:
                          description: A query that runs at each scrape, read-only and for at most 3 s.
                          properties:
                            name:
                              description: 'Each result column that is not a label becomes the metric `NAME_COLUMN`: a counter if it
                                ends with `_total`, else a gauge.'
                              maxLength: 63
                              pattern: ^[a-zA-Z][a-zA-Z0-9_]*$
                              type: string
                            database:
                              maxLength: 63
                              pattern: ^[a-zA-Z0-9_][-a-zA-Z0-9_.]*$
                              type: string
                            role:
                              description: The role that runs the query. It needs `login` but no password, and may not be a superuser.
                              maxLength: 63
                              pattern: ^[a-zA-Z0-9_][-a-zA-Z0-9_.]*$
                              type: string
                              x-kubernetes-validations:
                              - message: write a role that is no superuser, and whose name begins neither with pg_ nor with lakebase_
                                rule: self != 'postgres' && !self.startsWith('pg_') && !self.startsWith('lakebase_')
                            sql:
                              maxLength: 10000
                              minLength: 1
                              type: string
                            labels:
                              description: The columns that are labels.
                              items:
                                maxLength: 63
                                pattern: ^[a-zA-Z][a-zA-Z0-9_]*$
                                type: string
                              maxItems: 10
                              type: array
                            onReplicas:
                              description: Whether replicas run the query, too.
                              type: boolean
                          required:
                          - name
                          - database
                          - role
                          - sql
                          type: object
                        maxItems: 20
                        type: array
                        x-kubernetes-list-map-keys:
                        - name
                        x-kubernetes-list-type: map
                    type: object
                type: object
                default: {}
              standby:
                description: Wait without servers to take over from a lakebase with `backup.stream`. The field stays after `promote`.
                properties:
                  from:
                    description: That lakebase's `backup.to.url`.
                    maxLength: 1024
                    pattern: ^(file:///.+|(s3|gs|az)://[^/@?#\s]+(/[^@?#]*)?)$
                    type: string
                  endpoint:
                    maxLength: 1024
                    pattern: ^(https?://([^\[\]/:@?#\s]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?(/[^@?#\s]*)?)?$
                    type: string
                  credentials:
                    description: As in `bootstrap.restore`, but the keys must be allowed to write.
                    properties:
                      secretName:
                        type: string
                    required:
                    - secretName
                    type: object
                  certificateAuthority:
                    description: A Secret of the same namespace.
                    properties:
                      secretName:
                        type: string
                    required:
                    - secretName
                    type: object
                  kmsKey:
                    maxLength: 2048
                    pattern: ^[A-Za-z0-9:/_.-]+$
                    type: string
                  of:
                    description: That lakebase's UUID. Needed only if `from` has the backups of several.
                    maxLength: 36
                    pattern: ^([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})?$
                    type: string
                  prove:
                    description: How often a throw-away PostgreSQL is started from the newest backup, and checked.
                    enum:
                    - daily
                    - weekly
                    - monthly
                    - never
                    type: string
                    default: weekly
                  proveBudget:
                    pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: 'a number alone is bytes: write a unit, as in 20Gi'
                      rule: type(self) != int || self >= 1000000
                    description: As in `backup`.
                  verify:
                    description: A check of your own, as part of each verification.
                    properties:
                      sql:
                        description: SQL statements. The verification fails if one of them raises an error or returns `false`.
                        maxLength: 16384
                        minLength: 1
                        pattern: ^[^\x00]*$
                        type: string
                      database:
                        description: 'The database that they run in. Empty: that of `bootstrap`, or else `postgres`.'
                        maxLength: 63
                        pattern: ^[^\x00]*$
                        type: string
                    required:
                    - sql
                    type: object
                required:
                - from
                type: object
                x-kubernetes-validations:
                - message: 'kmsKey is for s3:// only: leave it out, and give the bucket, the storage account or the disk a default key'
                  rule: '!has(self.kmsKey) || self.from.startsWith(''s3://'')'
              bootstrap:
                description: 'The initial contents of the lakebase: one of `initdb`, `import` and `restore`. Read once, when the lakebase
                  is created.'
                properties:
                  initdb:
                    description: Start with a new, empty database.
                    properties:
                      database:
                        maxLength: 63
                        pattern: ^[a-z_][a-z0-9_]{0,62}$
                        type: string
                        x-kubernetes-validations:
                        - message: 'PostgreSQL uses it itself: write another'
                          rule: '!(self in [''postgres'', ''template0'', ''template1'']) && !self.startsWith(''pg_'')'
                        default: app
                      owner:
                        maxLength: 63
                        pattern: ^[a-z_][a-z0-9_]{0,62}$
                        type: string
                        x-kubernetes-validations:
                        - message: 'PostgreSQL uses it itself: write another'
                          rule: '!(self in [''postgres'', ''template0'', ''template1'']) && !self.startsWith(''pg_'')'
                        default: app
                      encoding:
                        maxLength: 200
                        minLength: 1
                        type: string
                        description: 'The encoding of this database. Unset: `UTF8`.'
                      locale:
                        maxLength: 200
                        minLength: 1
                        type: string
                        description: 'The locale of this database. Unset: `C.UTF-8`. Each entry of `spec.databases` has its own.'
                      localeProvider:
                        description: The library that sorts text.
                        enum:
                        - libc
                        - icu
                        - builtin
                        type: string
                      localeCollate:
                        maxLength: 200
                        minLength: 1
                        type: string
                        description: The C library's locale for sorting, in place of `locale`.
                      localeCType:
                        maxLength: 200
                        minLength: 1
                        type: string
                        description: The C library's locale for letters and their case, in place of `locale`.
                      icuLocale:
                        maxLength: 200
                        minLength: 1
                        type: string
                        description: 'With `localeProvider: icu`: a locale such as `de-DE`.'
                      icuRules:
                        maxLength: 2000
                        minLength: 1
                        type: string
                        description: 'With `localeProvider: icu`: further rules for sorting.'
                      builtinLocale:
                        maxLength: 200
                        minLength: 1
                        type: string
                        description: 'With `localeProvider: builtin`: a locale such as `C.UTF-8`.'
                      postInitSQL:
                        description: SQL statements that the superuser runs once in the new database. The objects that they create belong
                          to the superuser, unless the first statement is `SET ROLE` to the owner.
                        items:
                          type: string
                        maxItems: 100
                        type: array
                    type: object
                  import:
                    description: Start with an existing database and its users.
                    properties:
                      from:
                        description: The data directory to import. PostgreSQL must have been shut down cleanly there. The import only
                          reads it.
                        properties:
                          path:
                            type: string
                            description: Absolute path of the data directory on this machine. Not for Kubernetes.
                          volumeClaim:
                            description: A data directory on a volume of the same namespace, on Kubernetes.
                            properties:
                              claimName:
                                description: Name of the PersistentVolumeClaim. It is mounted read-only.
                                maxLength: 253
                                minLength: 1
                                type: string
                              path:
                                description: 'Path of the data directory within the volume, such as `pgdata`. Empty: the root of the
                                  volume.'
                                type: string
                            required:
                            - claimName
                            type: object
                        type: object
                        x-kubernetes-validations:
                        - message: 'pods do not see the directories of a machine: write volumeClaim: {claimName: NAME, path: pgdata}'
                          rule: has(self.volumeClaim) && !has(self.path)
                      database:
                        maxLength: 63
                        pattern: ^[a-z_][a-z0-9_]{0,62}$
                        type: string
                        x-kubernetes-validations:
                        - message: 'PostgreSQL uses it itself: write another'
                          rule: '!(self in [''postgres'', ''template0'', ''template1'']) && !self.startsWith(''pg_'')'
                      owner:
                        maxLength: 63
                        pattern: ^[a-z_][a-z0-9_]{0,62}$
                        type: string
                        x-kubernetes-validations:
                        - message: 'PostgreSQL uses it itself: write another'
                          rule: '!(self in [''postgres'', ''template0'', ''template1'']) && !self.startsWith(''pg_'')'
                        description: 'The user that applications connect as; set it together with `database`. The operator sets the
                          user''s password, and creates the user if it is missing, but the database only if the data has no other. Unset:
                          no user is created, and the imported users keep their passwords.'
                    required:
                    - from
                    type: object
                    x-kubernetes-validations:
                    - message: write database and owner, or neither
                      rule: has(self.database) == has(self.owner)
                  restore:
                    description: Start from a backup. The lakebase serves within seconds, and copies the backup's layers while it runs.
                    properties:
                      from:
                        description: The `backup.to.url` of the lakebase that was backed up.
                        maxLength: 1024
                        pattern: ^(file:///.+|(s3|gs|az)://[^/@?#\s]+(/[^@?#]*)?)$
                        type: string
                      endpoint:
                        description: '`http://HOST:PORT` of an S3-compatible store. Empty: Amazon S3.'
                        maxLength: 1024
                        pattern: ^(https?://([^\[\]/:@?#\s]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?(/[^@?#\s]*)?)?$
                        type: string
                      credentials:
                        description: A Secret with the backup's credentials, such as `AWS_ACCESS_KEY_ID`. It is needed until all layers
                          are copied.
                        properties:
                          secretName:
                            type: string
                        required:
                        - secretName
                        type: object
                      certificateAuthority:
                        description: A Secret whose `ca.crt` is the authority of the store's certificate, if the system does not trust
                          it already.
                        properties:
                          secretName:
                            type: string
                        required:
                        - secretName
                        type: object
                      kmsKey:
                        maxLength: 2048
                        pattern: ^[A-Za-z0-9:/_.-]+$
                        type: string
                        description: The `backup.to.kmsKey`. Needed only if the backup's bucket refuses writes without that key, because
                          a restore writes a marker there.
                      of:
                        description: UUID of the lakebase that was backed up. Needed only if `from` has the backups of several.
                        maxLength: 36
                        pattern: ^([0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})?$
                        type: string
                      at:
                        description: 'A time with its zone, as in `2026-12-22T08:00:00Z`, or a position in WAL. Empty: the end of the
                          backup.'
                        maxLength: 40
                        pattern: ^([0-9A-Fa-f]{1,8}/[0-9A-Fa-f]{1,8}|[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ][0-9]{2}:[0-9]{2}(:[0-9]{2}([.,][0-9]{1,9})?)?
                          ?([Zz]|UTC|utc|GMT|gmt|[+-][0-9]{2}(:?[0-9]{2})?))?$
                        type: string
                      number:
                        minimum: 1
                        type: integer
                        description: 'The number of the backup. Unset: a backup that covers `at`, or else the newest.'
                        format: int64
                      copyFirst:
                        description: Copy all layers before the lakebase starts, so that page servers never get the backup's credentials.
                        type: boolean
                      database:
                        description: The application's database in the backup.
                        maxLength: 63
                        pattern: ^[a-z_][a-z0-9_]{0,62}$
                        type: string
                        x-kubernetes-validations:
                        - message: 'PostgreSQL uses it itself: write another'
                          rule: '!(self in [''postgres'', ''template0'', ''template1'']) && !self.startsWith(''pg_'')'
                        default: app
                      owner:
                        description: The user that applications connect as. It gets a new password; other users keep theirs.
                        maxLength: 63
                        pattern: ^[a-z_][a-z0-9_]{0,62}$
                        type: string
                        x-kubernetes-validations:
                        - message: 'PostgreSQL uses it itself: write another'
                          rule: '!(self in [''postgres'', ''template0'', ''template1'']) && !self.startsWith(''pg_'')'
                        default: app
                    required:
                    - from
                    type: object
                    x-kubernetes-validations:
                    - message: 'kmsKey is for s3:// only: leave it out, and give the bucket, the storage account or the disk a default
                        key'
                      rule: '!has(self.kmsKey) || self.from.startsWith(''s3://'')'
                type: object
                x-kubernetes-validations:
                - message: 'it is read once, when the lakebase is made: leave it as it was'
                  rule: self == oldSelf || (has(self.initdb) == has(oldSelf.initdb) && (!has(self.initdb) || (self.initdb.database ==
                    oldSelf.initdb.database && self.initdb.owner == oldSelf.initdb.owner)) && has(self.__import__) == has(oldSelf.__import__)
                    && has(self.restore) == has(oldSelf.restore) && (!has(self.__import__) || self.__import__ == oldSelf.__import__))
                - message: write either initdb or import, not both
                  rule: '!(has(self.initdb) && has(self.__import__))'
                - message: write restore without initdb and import
                  rule: '!has(self.restore) || !(has(self.initdb) || has(self.__import__))'
                default:
                  initdb: {}
              roles:
                description: PostgreSQL roles. An entry is applied when it or its Secret changes, and after a restore to before that.
                items:
                  description: A PostgreSQL role. Attributes that are left out get their defaults, also in a role that exists already.
                  properties:
                    name:
                      maxLength: 63
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: 'PostgreSQL or the operator uses this name: write another'
                        rule: '!(self in [''postgres'', ''public'', ''none'']) && !self.startsWith(''pg_'') && !self.startsWith(''lakebase_'')'
                    ensure:
                      description: '`absent` drops the object; deleting the entry from the manifest does not.'
                      enum:
                      - present
                      - absent
                      type: string
                      default: present
                    login:
                      type: boolean
                    superuser:
                      type: boolean
                    createdb:
                      type: boolean
                    createrole:
                      type: boolean
                    inherit:
                      type: boolean
                      default: true
                    replication:
                      type: boolean
                    bypassrls:
                      type: boolean
                    connectionLimit:
                      description: '-1: no limit.'
                      maximum: 2147483647
                      minimum: -1
                      type: integer
                      format: int64
                      default: -1
                    inRoles:
                      description: The roles that this one is a member of. Other memberships are revoked, except in roles that it has
                        ADMIN on.
                      items:
                        maxLength: 63
                        minLength: 1
                        type: string
                      maxItems: 100
                      type: array
                    validUntil:
                      description: 'When the password expires, as in `2027-06-30T00:00:00Z`. Empty: never.'
                      type: string
                    comment:
                      maxLength: 1000
                      type: string
                    passwordSecret:
                      description: 'Unset: the password stays as it is.'
                      properties:
                        name:
                          maxLength: 200
                          pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                          type: string
                      required:
                      - name
                      type: object
                    disablePassword:
                      description: Removes the password.
                      type: boolean
                    clientCertificate:
                      description: 'The role logs in with the certificate in the Secret LAKEBASE-ROLE-client-cert: not with a password,
                        through the pooler, or to a branch.'
                      type: boolean
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: write either passwordSecret or disablePassword, not both
                    rule: '!(has(self.passwordSecret) && has(self.disablePassword) && self.disablePassword)'
                  - message: 'a role with clientCertificate cannot log in with a password: leave passwordSecret out'
                    rule: '!(has(self.passwordSecret) && has(self.clientCertificate) && self.clientCertificate)'
                maxItems: 100
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              databases:
                description: Databases besides that of `bootstrap`, which may have an entry, too.
                items:
                  description: A PostgreSQL database.
                  properties:
                    name:
                      maxLength: 63
                      minLength: 1
                      type: string
                      x-kubernetes-validations:
                      - message: 'PostgreSQL or the operator uses this name: write another'
                        rule: '!(self in [''postgres'', ''template0'', ''template1''])'
                    ensure:
                      description: '`absent` drops the object; deleting the entry from the manifest does not.'
                      enum:
                      - present
                      - absent
                      type: string
                      default: present
                    owner:
                      maxLength: 63
                      minLength: 1
                      type: string
                    connectionLimit:
                      description: '-1: no limit.'
                      maximum: 2147483647
                      minimum: -1
                      type: integer
                      format: int64
                      default: -1
                    template:
                      maxLength: 63
                      minLength: 1
                      type: string
                      description: 'Read only when the database is created. Unset: `template1`, or `template0` with an encoding or a
                        locale.'
                    encoding:
                      maxLength: 63
                      minLength: 1
                      type: string
                      description: 'Like the locale, it cannot change: the entry fails if the database has another one.'
                    locale:
                      maxLength: 63
                      minLength: 1
                      type: string
                    localeProvider:
                      description: The library that sorts text.
                      enum:
                      - libc
                      - icu
                      - builtin
                      type: string
                    localeCollate:
                      maxLength: 200
                      minLength: 1
                      type: string
                      description: The C library's locale for sorting, in place of `locale`.
                    localeCType:
                      maxLength: 200
                      minLength: 1
                      type: string
                      description: The C library's locale for letters and their case, in place of `locale`.
                    icuLocale:
                      maxLength: 200
                      minLength: 1
                      type: string
                      description: 'With `localeProvider: icu`: a locale such as `de-DE`.'
                    icuRules:
                      maxLength: 2000
                      minLength: 1
                      type: string
                      description: 'With `localeProvider: icu`: further rules for sorting.'
                    builtinLocale:
                      maxLength: 200
                      minLength: 1
                      type: string
                      description: 'With `localeProvider: builtin`: a locale such as `C.UTF-8`.'
                    schemas:
                      items:
                        description: 'A schema. `ensure: absent` drops it only if it is empty.'
                        properties:
                          name:
                            maxLength: 63
                            minLength: 1
                            type: string
                          ensure:
                            description: '`absent` drops the object; deleting the entry from the manifest does not.'
                            enum:
                            - present
                            - absent
                            type: string
                            default: present
                          owner:
                            maxLength: 63
                            minLength: 1
                            type: string
                            description: 'Unset: the owner of the database.'
                        required:
                        - name
                        type: object
                      maxItems: 100
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                    extensions:
                      description: Created in this order, with those that they require, and dropped in the reverse order. The operator
                        preloads their libraries and makes the settings that they need, which restarts the computes one by one.
                      items:
                        description: An extension that the computes' PostgreSQL has. It is dropped only if nothing depends on it.
                        properties:
                          name:
                            maxLength: 63
                            minLength: 1
                            type: string
                          ensure:
                            description: '`absent` drops the object; deleting the entry from the manifest does not.'
                            enum:
                            - present
                            - absent
                            type: string
                            default: present
                          version:
                            maxLength: 63
                            minLength: 1
                            type: string
                            description: 'Unset: the default version at its creation, and no update later.'
                          schema:
                            maxLength: 63
                            minLength: 1
                            type: string
                            description: 'Unset: the schema that the extension requires, or else `public`.'
                        required:
                        - name
                        type: object
                      maxItems: 100
                      type: array
                      x-kubernetes-list-map-keys:
                      - name
                      x-kubernetes-list-type: map
                  required:
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: write the role that is to own the database as owner
                    rule: has(self.owner) || (has(self.ensure) && self.ensure == 'absent')
                maxItems: 100
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              tenants:
                description: Who may declare a `Database` in this lakebase, and within which limits.
                properties:
                  namespaces:
                    description: Besides the lakebase's own. Removing one ends its logins, and keeps its data.
                    items:
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    maxItems: 100
                    type: array
                  databasesPerNamespace:
                    description: Those of deleted resources count until they are dropped.
                    maximum: 100
                    minimum: 0
                    type: integer
                    format: int64
                    default: 10
                  connectionLimit:
                    description: 'For each owner. -1: no limit.'
                    maximum: 2147483647
                    minimum: -1
                    type: integer
                    format: int64
                    default: 50
                type: object
              compute:
                description: 'The computes: one primary, its read replicas, and spares.'
                properties:
                  replicas:
                    maximum: 16
                    minimum: 0
                    type: integer
                    format: int64
                    description: 'Unset: by `spec.size`, or else 2.'
                  spares:
                    description: Computes that wait for a failover without running PostgreSQL. They serve no reads, and start with an
                      empty cache.
                    maximum: 4
                    minimum: 0
                    type: integer
                    format: int64
                  resources:
                    description: Resource requests and limits of the container, as in a pod. On Kubernetes, the defaults of `shared_buffers`,
                      `effective_cache_size` and `maintenance_work_mem` are derived from the memory.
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
                    description: 'Lets the requests of CPU, memory or both follow the load. Unset: the size is that of `resources`.'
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
                  cache:
                    description: Local disk for recently used pages, at least 16Mi. The whole disk is larger by `walSize`, `temporarySize`,
                      and 512Mi for logs and small files.
                    properties:
                      size:
                        pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                        x-kubernetes-int-or-string: true
                        x-kubernetes-validations:
                        - message: 'a number alone is bytes: write a unit, as in 20Gi'
                          rule: type(self) != int || self >= 1000000
                        description: 'Unset: by `spec.size`, or else 10Gi.'
                      storageClass:
                        description: 'The Kubernetes StorageClass. Empty: the default class, or for a compute its node''s disk.'
                        type: string
                    type: object
                  walSize:
                    pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: 'a number alone is bytes: write a unit, as in 20Gi'
                      rule: type(self) != int || self >= 1000000
                    description: 'Limit for WAL on each compute''s disk; values below 512Mi are raised to 512Mi. At the limit, statements
                      wait for a checkpoint. Unset: twice `max_wal_size` plus room for slots, by default 2Gi, or 6Gi with `wal_level:
                      logical`.'
                  temporarySize:
                    pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: 'a number alone is bytes: write a unit, as in 20Gi'
                      rule: type(self) != int || self >= 1000000
                    description: 'Limit for temporary files and tables on each compute''s disk, at least 1Mi. A statement that would
                      exceed it fails. Unset: a quarter of the cache, at least 256Mi, and more while the disk has free space.'
                  sleepAfter:
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    description: 'The computes stop when the database was unused for this long. The next connection starts one, and
                      waits for it. Unset: never.'
                    x-kubernetes-validations:
                    - message: write at least 5s, or leave it out for never
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 5000
                  storageSleepAfter:
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    description: 'The page servers stop after the computes have slept this long. The safekeepers stop once no page server
                      of the lakebase or its branches runs. Needs `sleepAfter`. Unset: never.'
                    x-kubernetes-validations:
                    - message: write at least 5s, or leave it out for never
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 5000
                  monitoringRoles:
                    description: Roles whose sessions do not keep the lakebase awake. Their connections still wake it.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 100
                    type: array
                  sleepEmptiesUnloggedTables:
                    description: Whether the lakebase may sleep with 1 GiB or more of unlogged tables. They are emptied if saving takes
                      too long.
                    type: boolean
                type: object
                x-kubernetes-validations:
                - message: 'one query may need more than that at once: write at least cache: {size: 16Mi}'
                  rule: '!has(self.cache) || !has(self.cache.size) || (type(self.cache.size) == int ? double(self.cache.size) : quantity(self.cache.size).asApproximateFloat())
                    >= double(16777216)'
                - message: 'storageSleepAfter counts from the sleep of the computes: add sleepAfter, or leave it out'
                  rule: '!has(self.storageSleepAfter) || has(self.sleepAfter)'
                default: {}
              pooler:
                description: PgBouncer in front of the primary. During a switchover, its clients wait instead of failing.
                properties:
                  instances:
                    description: Number of pods. Outside Kubernetes there is always one pooler.
                    maximum: 16
                    minimum: 1
                    type: integer
                    format: int64
                    default: 2
                  mode:
                    description: With `session`, clients keep their session's state, and lose their connection when the primary changes.
                    enum:
                    - transaction
                    - session
                    type: string
                    default: transaction
                  readOnly:
                    description: Also serve a second port, 5433 on Kubernetes, that spreads transactions over the read replicas. A change
                      restarts the poolers.
                    type: boolean
                  parameters:
                    additionalProperties:
                      type: string
                    description: PgBouncer settings; write each value as a string. A change needs no restart. For the permitted names,
                      see "Connection pooling" in the manual.
                    maxProperties: 41
                    type: object
                    x-kubernetes-validations:
                    - message: 'a setting that the pooler does not take: leave it out, or see "Connection pooling" in the manual'
                      rule: self.all(name, name in ['application_name_add_host', 'autodb_idle_timeout', 'cancel_wait_timeout', 'client_idle_timeout',
                        'client_login_timeout', 'client_tls_sslmode', 'default_pool_size', 'idle_transaction_timeout', 'ignore_startup_parameters',
                        'log_connections', 'log_disconnections', 'log_pooler_errors', 'log_stats', 'max_client_conn', 'max_db_client_connections',
                        'max_db_connections', 'max_packet_size', 'max_prepared_statements', 'max_user_client_connections', 'max_user_connections',
                        'min_pool_size', 'query_timeout', 'query_wait_notify', 'query_wait_timeout', 'reserve_pool_size', 'reserve_pool_timeout',
                        'server_check_delay', 'server_check_query', 'server_fast_close', 'server_idle_timeout', 'server_lifetime', 'server_reset_query',
                        'server_reset_query_always', 'server_round_robin', 'stats_period', 'tcp_keepalive', 'tcp_keepcnt', 'tcp_keepidle',
                        'tcp_keepintvl', 'tcp_user_timeout', 'transaction_timeout'])
                  resources:
                    description: Resource requests and limits of the container, as in a pod.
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
                  image:
                    description: 'Image of the pooler pods. It must be an operator image, which contains PgBouncer. Empty: the operator''s
                      own.'
                    type: string
                type: object
              safekeepers:
                description: The safekeepers, which store the WAL. A commit is durable when a majority of them has it.
                properties:
                  count:
                    enum:
                    - 3
                    - 5
                    type: integer
                    format: int64
                    default: 3
                  storage:
                    description: The WAL disk of each safekeeper, on Kubernetes. It can grow, but not shrink. Below 18Gi, writes are
                      slowed earlier when object storage lags.
                    properties:
                      size:
                        pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                        x-kubernetes-int-or-string: true
                        x-kubernetes-validations:
                        - message: 'a number alone is bytes: write a unit, as in 20Gi'
                          rule: type(self) != int || self >= 1000000
                        description: 'Unset: by `spec.size`, or else 20Gi.'
                      storageClass:
                        description: 'The Kubernetes StorageClass. Empty: the default class, or for a compute its node''s disk.'
                        type: string
                    type: object
                  replaceAfter:
                    description: A safekeeper that has not answered for this long is replaced. On Kubernetes the replacement needs a
                      node without another safekeeper.
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    x-kubernetes-validations:
                    - message: 'each restart of a node would cost a copy of the log: write at least 1min'
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 60000
                    default: 10min
                  resources:
                    description: Resource requests and limits of the container, as in a pod.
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
                default:
                  replaceAfter: 10min
              pageServers:
                description: The page servers, which build pages from the WAL and keep them in object storage.
                properties:
                  shards:
                    maximum: 256
                    minimum: 1
                    type: integer
                    description: 'Number of shards, each with one page server. It can change without downtime. With `autoscale`, it
                      is only the initial number. Unset: a shard is split when it grows large, up to 64 shards.'
                    format: int64
                  autoscale:
                    description: Add page servers when they grow too large, or are busy or behind for minutes, and merge them after
                      a day of being idle.
                    properties:
                      min:
                        maximum: 256
                        minimum: 1
                        type: integer
                        format: int64
                        default: 1
                      max:
                        maximum: 256
                        minimum: 1
                        type: integer
                        format: int64
                    required:
                    - max
                    type: object
                    x-kubernetes-validations:
                    - message: write a max that is at least min
                      rule: self.min <= self.max
                  cache:
                    description: Local disk of each page server. A volume can grow, but not shrink.
                    properties:
                      size:
                        pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                        x-kubernetes-int-or-string: true
                        x-kubernetes-validations:
                        - message: 'a number alone is bytes: write a unit, as in 20Gi'
                          rule: type(self) != int || self >= 1000000
                        description: 'Unset: by `spec.size`, or else 50Gi.'
                      storageClass:
                        description: 'The Kubernetes StorageClass. Empty: the default class, or for a compute its node''s disk.'
                        type: string
                    type: object
                  cacheOnNode:
                    type: boolean
                    description: 'On Kubernetes, keep the cache on the node''s disk instead of a volume. Each new pod then starts with
                      an empty cache. `size: small` sets it, unless you write `cache`.'
                  resources:
                    description: Resource requests and limits of the container, as in a pod.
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
              objectStorage:
                description: The object storage that holds the only durable copy of the pages.
                properties:
                  url:
                    description: '`s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`. It cannot change.'
                    maxLength: 1024
                    pattern: ^(file:///.+|(s3|gs|az)://[^/@?#\s]+(/[^@?#]*)?)$
                    type: string
                    x-kubernetes-validations:
                    - message: 'the data is there: export the lakebase, and import it elsewhere'
                      rule: self == oldSelf
                  endpoint:
                    description: '`http://HOST:PORT` of an S3-compatible store. Empty: Amazon S3.'
                    maxLength: 1024
                    pattern: ^(https?://([^\[\]/:@?#\s]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?(/[^@?#\s]*)?)?$
                    type: string
                  credentials:
                    description: A Secret whose keys become environment variables of the engine, such as `AWS_ACCESS_KEY_ID`.
                    properties:
                      secretName:
                        type: string
                    required:
                    - secretName
                    type: object
                  serviceAccountName:
                    description: 'A ServiceAccount with a cloud role (IRSA, EKS Pod Identity, workload identity), instead of `credentials`.
                      Only pods that access the store use it, so computes do not. Empty: the namespace''s default.'
                    type: string
                  certificateAuthority:
                    description: A Secret whose `ca.crt` is the authority of the store's certificate, if the system does not trust it
                      already. On the local platform, name such a file in `SSL_CERT_FILE` instead.
                    properties:
                      secretName:
                        type: string
                    required:
                    - secretName
                    type: object
                  kmsKey:
                    maxLength: 2048
                    pattern: ^[A-Za-z0-9:/_.-]+$
                    type: string
                    description: 'The ARN, ID or alias of a KMS key under which S3 encrypts each object that is written from now on.
                      Only for `s3://`. Unset: the bucket''s default encryption.'
                required:
                - url
                type: object
                x-kubernetes-validations:
                - message: 'kmsKey is for s3:// only: leave it out, and give the bucket, the storage account or the disk a default key'
                  rule: '!has(self.kmsKey) || self.url.startsWith(''s3://'')'
              backup:
                description: Backups to a second object store. Each copies only the layers that the store lacks. Branches are not backed
                  up.
                properties:
                  to:
                    description: The object storage for backups. Give it another account than `objectStorage`, so that no one key can
                      destroy both.
                    properties:
                      url:
                        description: Like `objectStorage.url`, and outside it. After a change, the backups at the former URL stay as
                          they are.
                        maxLength: 1024
                        pattern: ^(file:///.+|(s3|gs|az)://[^/@?#\s]+(/[^@?#]*)?)$
                        type: string
                      endpoint:
                        description: '`http://HOST:PORT` of an S3-compatible store. Empty: Amazon S3.'
                        maxLength: 1024
                        pattern: ^(https?://([^\[\]/:@?#\s]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?(/[^@?#\s]*)?)?$
                        type: string
                      credentials:
                        description: A Secret whose keys become environment variables of the engine, such as `AWS_ACCESS_KEY_ID`.
                        properties:
                          secretName:
                            type: string
                        required:
                        - secretName
                        type: object
                      serviceAccountName:
                        description: 'A ServiceAccount with a cloud role (IRSA, EKS Pod Identity, workload identity), instead of `credentials`.
                          Only pods that access the store use it, so computes do not. Empty: the namespace''s default.'
                        type: string
                      certificateAuthority:
                        description: A Secret whose `ca.crt` is the authority of the store's certificate, if the system does not trust
                          it already. On the local platform, name such a file in `SSL_CERT_FILE` instead.
                        properties:
                          secretName:
                            type: string
                        required:
                        - secretName
                        type: object
                      kmsKey:
                        maxLength: 2048
                        pattern: ^[A-Za-z0-9:/_.-]+$
                        type: string
                        description: 'The ARN, ID or alias of a KMS key under which S3 encrypts each object that is written from now
                          on. Only for `s3://`. Unset: the bucket''s default encryption.'
                    required:
                    - url
                    type: object
                    x-kubernetes-validations:
                    - message: 'kmsKey is for s3:// only: leave it out, and give the bucket, the storage account or the disk a default
                        key'
                      rule: '!has(self.kmsKey) || self.url.startsWith(''s3://'')'
                  schedule:
                    description: Five fields of cron or a name like `@daily`, in UTC; `continuous` is every minute. The first backup
                      is made at once.
                    maxLength: 256
                    pattern: ^( *(continuous|@?(hourly|daily|midnight|weekly|monthly|yearly|annually)|[0-9A-Za-z*,/#-]+( +[0-9A-Za-z*,/#-]+){4})
                      *)$
                    type: string
                    default: 0 * * * *
                  stream:
                    type: boolean
                    description: True also copies committed WAL to `to` each second, so that a restore loses only seconds.
                  maxLoss:
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    description: Commits wait while the stream is further behind, so a standby loses no more, and is never a second
                      writer. 5s to 2min.
                    x-kubernetes-validations:
                    - message: 'write 5s to 2min: with less, commits would wait for each object, and a promotion waits this long'
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 5000
                        && int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) <= 120000
                  keep:
                    description: 'Which backups are kept: the newest, and every backup that one of these fields selects. With no fields,
                      all are kept.'
                    properties:
                      last:
                        maximum: 1000
                        minimum: 0
                        type: integer
                        description: This many of the newest backups. If this is unset, a backup made by `backup create` is kept for
                          three days.
                        format: int64
                      hourly:
                        maximum: 1000
                        minimum: 0
                        type: integer
                        description: One backup for each of this many hours.
                        format: int64
                      daily:
                        maximum: 1000
                        minimum: 0
                        type: integer
                        format: int64
                      weekly:
                        maximum: 1000
                        minimum: 0
                        type: integer
                        format: int64
                      monthly:
                        maximum: 1000
                        minimum: 0
                        type: integer
                        format: int64
                    type: object
                    default:
                      last: 24
                      daily: 7
                      weekly: 4
                      monthly: 12
                  prove:
                    description: How often a throw-away PostgreSQL is started from the newest backup, and checked.
                    enum:
                    - daily
                    - weekly
                    - monthly
                    - never
                    type: string
                    default: weekly
                  proveBudget:
                    pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: 'a number alone is bytes: write a unit, as in 20Gi'
                      rule: type(self) != int || self >= 1000000
                    description: 'Besides new layers, a verification reads at most this much each of earlier layers, of layers of older
                      backups, and of tables. The next one goes on from there. Unset: 64Gi.'
                  verify:
                    description: A check of your own, as part of each verification.
                    properties:
                      sql:
                        description: SQL statements. The verification fails if one of them raises an error or returns `false`.
                        maxLength: 16384
                        minLength: 1
                        pattern: ^[^\x00]*$
                        type: string
                      database:
                        description: 'The database that they run in. Empty: that of `bootstrap`, or else `postgres`.'
                        maxLength: 63
                        pattern: ^[^\x00]*$
                        type: string
                    required:
                    - sql
                    type: object
                  renewAfter:
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    description: 'For a bucket with Object Lock: a layer is copied again at this age, in whole days, which renews its
                      lock.'
                    x-kubernetes-validations:
                    - message: write whole days, 1d to 3650d
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 86400000
                        && int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) <= 315360000000
                        && int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) % 86400000
                        == 0
                  prune:
                    description: Set to false if the credentials cannot delete. Expired backups then remain until you run `lakebase
                      engine backup prune`.
                    type: boolean
                    default: true
                  maxRateMib:
                    maximum: 1000000
                    minimum: 1
                    type: integer
                    description: 'Limit for a backup''s average copy rate, in MiB/s. Unset: 40 on one machine, and no limit on Kubernetes.'
                    format: int64
                required:
                - to
                type: object
                x-kubernetes-validations:
                - message: 'maxLoss needs stream: true'
                  rule: '!has(self.maxLoss) || (has(self.stream) && self.stream)'
              lakehouse:
                description: Tables that are mirrored into Iceberg, seconds behind. Branches do not inherit this.
                properties:
                  to:
                    description: The object storage for the tables. Whoever can read it sees all their rows, whatever PostgreSQL's privileges
                      say.
                    properties:
                      url:
                        description: Like `objectStorage.url`, and outside it. After a change the tables are copied again, and the old
                          ones stay.
                        maxLength: 1024
                        pattern: ^(file:///.+|(s3|gs|az)://[^/@?#\s]+(/[^@?#]*)?)$
                        type: string
                      endpoint:
                        description: '`http://HOST:PORT` of an S3-compatible store. Empty: Amazon S3.'
                        maxLength: 1024
                        pattern: ^(https?://([^\[\]/:@?#\s]+|\[[0-9a-fA-F:]+\])(:[0-9]{1,5})?(/[^@?#\s]*)?)?$
                        type: string
                      credentials:
                        description: A Secret whose keys become environment variables of the engine, such as `AWS_ACCESS_KEY_ID`.
                        properties:
                          secretName:
                            type: string
                        required:
                        - secretName
                        type: object
                      serviceAccountName:
                        description: 'A ServiceAccount with a cloud role (IRSA, EKS Pod Identity, workload identity), instead of `credentials`.
                          Only pods that access the store use it, so computes do not. Empty: the namespace''s default.'
                        type: string
                      certificateAuthority:
                        description: A Secret whose `ca.crt` is the authority of the store's certificate, if the system does not trust
                          it already. On the local platform, name such a file in `SSL_CERT_FILE` instead.
                        properties:
                          secretName:
                            type: string
                        required:
                        - secretName
                        type: object
                      kmsKey:
                        maxLength: 2048
                        pattern: ^[A-Za-z0-9:/_.-]+$
                        type: string
                        description: 'The ARN, ID or alias of a KMS key under which S3 encrypts each object that is written from now
                          on. Only for `s3://`. Unset: the bucket''s default encryption.'
                    required:
                    - url
                    type: object
                    x-kubernetes-validations:
                    - message: 'kmsKey is for s3:// only: leave it out, and give the bucket, the storage account or the disk a default
                        key'
                      rule: '!has(self.kmsKey) || self.url.startsWith(''s3://'')'
                  database:
                    description: 'Empty: that of `bootstrap`, or else `postgres`.'
                    maxLength: 63
                    pattern: ^[^\x00]*$
                    type: string
                  tables:
                    description: Each is `SCHEMA.TABLE`, where `*` stands for any characters. A partitioned table is mirrored as one
                      table. A materialized view is mirrored only if it is named without `*`.
                    items:
                      maxLength: 200
                      pattern: ^[^"]+\.[^"]+$
                      type: string
                    maxItems: 1000
                    type: array
                    default:
                    - public.*
                  exclude:
                    description: Tables that are left out, written like `tables`.
                    items:
                      maxLength: 200
                      pattern: ^[^"]+\.[^"]+$
                      type: string
                    maxItems: 1000
                    type: array
                  excludeColumns:
                    description: Columns that are never mirrored, even after they are renamed. Each is `SCHEMA.TABLE.COLUMN`, and may
                      contain `*`.
                    items:
                      maxLength: 200
                      pattern: ^[^"]+\.[^"]+\.[^"]+$
                      type: string
                    maxItems: 1000
                    type: array
                  onlyColumns:
                    additionalProperties:
                      items:
                        maxLength: 200
                        pattern: ^[^"]+$
                        type: string
                      type: array
                    description: Maps `SCHEMA.TABLE` to the only columns to mirror, so columns added later are left out. All names may
                      contain `*`.
                    maxProperties: 1000
                    type: object
                  columnTypes:
                    description: How to convert columns whose values Iceberg cannot hold exactly.
                    items:
                      description: How some columns are mirrored. For each of `type` and `outOfRange`, the first entry that sets it
                        for a column counts.
                      properties:
                        column:
                          description: '`SCHEMA.TABLE.COLUMN`, where `*` stands for any characters.'
                          maxLength: 200
                          pattern: ^[^"]+\.[^"]+\.[^"]+$
                          type: string
                        type:
                          maxLength: 20
                          pattern: ^decimal\(([1-9]|[12][0-9]|3[0-8]), ?([0-9]{1,2})\)$
                          type: string
                          description: '`decimal(P,S)`, for columns of `numeric` and `money`. Values are rounded to S digits behind
                            the point.'
                        outOfRange:
                          description: 'For a value that Iceberg cannot hold: `Stop` (the default) stops mirroring the table, `SetNull`
                            writes NULL, and `Clamp` writes the nearest valid value, or NULL for NaN.'
                          enum:
                          - Stop
                          - SetNull
                          - Clamp
                          type: string
                      required:
                      - column
                      type: object
                    maxItems: 1000
                    type: array
                  asText:
                    description: Columns to mirror as text, which preserves every value. Each is `SCHEMA.TABLE.COLUMN`.
                    items:
                      maxLength: 200
                      pattern: ^[^"]+\.[^"]+\.[^"]+$
                      type: string
                    maxItems: 1000
                    type: array
                  every:
                    description: How often changes are committed to the Iceberg tables.
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    x-kubernetes-validations:
                    - message: write 1s to 1h
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 1000
                        && int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) <= 3600000
                    default: 10s
                  keepFor:
                    description: How long replaced Iceberg files are kept. A query of the lake that runs longer may fail.
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    x-kubernetes-validations:
                    - message: write 10s to 30d
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 10000
                        && int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) <= 2592000000
                    default: 1h
                  catalog:
                    description: 'An Iceberg REST catalog. Unset: readers open a table by its directory.'
                    properties:
                      url:
                        description: The address without `/v1`.
                        maxLength: 1024
                        pattern: ^https?://[^@?#\s]+$
                        type: string
                      properties:
                        type: object
                        additionalProperties:
                          type: string
                        maxProperties: 100
                        description: Properties of pyiceberg's REST client, such as `warehouse`, `scope` and `oauth2-server-uri`.
                      credentials:
                        description: A Secret with the key `token`, or with `credential` for OAuth2 (`CLIENT_ID:SECRET`).
                        properties:
                          secretName:
                            type: string
                        required:
                        - secretName
                        type: object
                    required:
                    - url
                    type: object
                  image:
                    description: 'Container image of the mirror, on Kubernetes. Empty: the operator''s default.'
                    type: string
                  resources:
                    description: For the mirror. The replica that it reads from gets `compute.resources`.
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
                  scratchSize:
                    description: 'On Kubernetes: disk space that the mirror requests on its node. It needs 500Mi plus 30 bytes for each
                      mirrored row.'
                    pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: 'a number alone is bytes: write a unit, as in 20Gi'
                      rule: type(self) != int || self >= 1000000
                    default: 4Gi
                required:
                - to
                type: object
              retention:
                description: How far back branches, restores and exports reach, and how long a restore can be undone.
                properties:
                  history:
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    description: 'How far back you can branch or restore, such as `7d`. `status.history` shows the storage used. Unset:
                      a day. With `1s`, only `historySize` counts.'
                    x-kubernetes-validations:
                    - message: write 1s to 3650d
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 1000
                        && int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) <= 315360000000
                  historySize:
                    description: The history also covers at least this much of the latest WAL, up to 28 days back.
                    pattern: ^(\+?([0-9]+\.?[0-9]*|\.[0-9]+)([KMGTPE]i|[kMGTPE]|[eE][+-]?[0-9]{1,2})|[0-9]{7,}([0-9]{3}m)?)$
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: 'a number alone is bytes: write a unit, as in 20Gi'
                      rule: type(self) != int || self >= 1000000
                    default: 1Gi
                  undoFor:
                    description: How long the state before a restore is kept. A change applies to later restores.
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    x-kubernetes-validations:
                    - message: write 1s to 3650d
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 1000
                        && int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) <= 315360000000
                    default: 1d
                type: object
                default:
                  historySize: 1Gi
                  undoFor: 1d
              failover:
                description: When the operator replaces a primary that seems to have failed.
                properties:
                  detection:
                    description: How long the primary must be unreachable before a failover begins.
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    x-kubernetes-validations:
                    - message: 'every hiccup would be a failover: write at least 500ms'
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 500
                    - message: 'that is no failover: write at most 10min'
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) <= 600000
                    default: 1500ms
                type: object
                default:
                  detection: 1500ms
              maintenance:
                description: When restarts for new images and for changes of the manifest may begin. Repairs never wait.
                properties:
                  window:
                    description: 'When the window opens, in the five fields of cron: `0 2 * * SAT`.'
                    maxLength: 200
                    pattern: ^ *(@?(hourly|daily|midnight|weekly|monthly|yearly|annually)|[0-9A-Za-z*,/#-]+( +[0-9A-Za-z*,/#-]+){4})
                      *$
                    type: string
                  duration:
                    description: How long it stays open.
                    maxLength: 64
                    minLength: 1
                    pattern: ^(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[wW]|weeks?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[dD]|days?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[hH]|hrs?|hours?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:m|mins?|minutes?)
                      ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:[sS]|secs?|seconds?) ?)?(?:([0-9]{1,12}(?:\.[0-9]{1,6})?) ?(?:ms) ?)?$
                    type: string
                    x-kubernetes-validations:
                    - message: write 5min to 7d
                      rule: int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) >= 300000
                        && int(double('0' + self.find('[0-9.]+ ?[wW]').find('[0-9.]+')) * 604800000.0 + double('0' + self.find('[0-9.]+
                        ?[dD]').find('[0-9.]+')) * 86400000.0 + double('0' + self.find('[0-9.]+ ?[hH]').find('[0-9.]+')) * 3600000.0
                        + double('0' + self.find('[0-9.]+ ?m([^s]|$)').find('[0-9.]+')) * 60000.0 + double('0' + self.find('[0-9.]+
                        ?[sS]').find('[0-9.]+')) * 1000.0 + double('0' + self.find('[0-9.]+ ?ms').find('[0-9.]+')) * 1.0 + 0.5) <= 604800000
                    default: 1h
                  timeZone:
                    description: Such as `Europe/Berlin`.
                    maxLength: 64
                    type: string
                    default: UTC
                required:
                - window
                type: object
              mustSurvive:
                description: 'With `Node` or `Zone`, a new lakebase waits for three nodes or zones, and an existing one moves its safekeepers
                  apart. Unset: it starts anywhere, spreads when there is room, and warns if it would not survive losing a node. `Nothing`
                  disables moves and warnings.'
                enum:
                - Nothing
                - Node
                - Zone
                type: string
              paused:
                description: True stops all actions of the operator on this lakebase, failover included.
                type: boolean
              fenced:
                description: 'True stops all writes: no commit is acknowledged. When it is false again, a primary is chosen as in a
                  failover.'
                type: boolean
              services:
                description: The Services that clients connect to, and the names under which they are reached from outside.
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
                  hostnames:
                    description: More DNS names and IP addresses for the certificates that clients see, so that `sslmode=verify-full`
                      accepts them.
                    items:
                      type: string
                    maxItems: 32
                    type: array
                type: object
                default: {}
              certificateAuthority:
                description: 'On Kubernetes: a Secret with a certificate authority that clients already trust (`tls.crt` and `tls.key`,
                  as cert-manager writes them). It signs the lakebase''s own authority, so that clients need to trust no other.'
                properties:
                  secretName:
                    type: string
                required:
                - secretName
                type: object
              deletionPolicy:
                description: What happens to the volumes of safekeepers and page servers, and to the objects in the bucket, when the
                  lakebase is deleted. After `Retain` the same manifest finds its data again; after `Delete` it creates a new lakebase.
                enum:
                - Retain
                - Delete
                type: string
                default: Retain
              overlay:
                description: Patches that are merged into each role's pods on Kubernetes, such as labels, tolerations, affinity or volumes.
                properties:
                  compute:
                    properties:
                      metadata:
                        properties:
                          labels:
                            additionalProperties:
                              type: string
                            type: object
                          annotations:
                            additionalProperties:
                              type: string
                            type: object
                        type: object
                      spec:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                  safekeepers:
                    properties:
                      metadata:
                        properties:
                          labels:
                            additionalProperties:
                              type: string
                            type: object
                          annotations:
                            additionalProperties:
                              type: string
                            type: object
                        type: object
                      spec:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                  pageServers:
                    properties:
                      metadata:
                        properties:
                          labels:
                            additionalProperties:
                              type: string
                            type: object
                          annotations:
                            additionalProperties:
                              type: string
                            type: object
                        type: object
                      spec:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                  pooler:
                    properties:
                      metadata:
                        properties:
                          labels:
                            additionalProperties:
                              type: string
                            type: object
                          annotations:
                            additionalProperties:
                              type: string
                            type: object
                        type: object
                      spec:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                  door:
                    properties:
                      metadata:
                        properties:
                          labels:
                            additionalProperties:
                              type: string
                            type: object
                          annotations:
                            additionalProperties:
                              type: string
                            type: object
                        type: object
                      spec:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                  lakehouse:
                    description: For the mirror. The replica that it reads from gets `overlay.compute`.
                    properties:
                      metadata:
                        properties:
                          labels:
                            additionalProperties:
                              type: string
                            type: object
                          annotations:
                            additionalProperties:
                              type: string
                            type: object
                        type: object
                      spec:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                    type: object
                type: object
            required:
            - objectStorage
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
        - rule: '!(has(self.status) && has(self.status.volumes) && has(self.status.volumes.safekeepers)) || false || (has(self.spec.safekeepers.storage)
            && has(self.spec.safekeepers.storage.size) ? (type(self.spec.safekeepers.storage.size) == int ? double(self.spec.safekeepers.storage.size)
            : quantity(self.spec.safekeepers.storage.size).asApproximateFloat()) : (!has(self.spec.size) ? 21474836480.0 : self.spec.size
            == ''small'' ? 5368709120.0 : self.spec.size == ''medium'' ? 21474836480.0 : self.spec.size == ''large'' ? 53687091200.0
            : 0.0)) == (has(oldSelf.spec.safekeepers.storage) && has(oldSelf.spec.safekeepers.storage.size) ? (type(oldSelf.spec.safekeepers.storage.size)
            == int ? double(oldSelf.spec.safekeepers.storage.size) : quantity(oldSelf.spec.safekeepers.storage.size).asApproximateFloat())
            : (!has(oldSelf.spec.size) ? 21474836480.0 : oldSelf.spec.size == ''small'' ? 5368709120.0 : oldSelf.spec.size == ''medium''
            ? 21474836480.0 : oldSelf.spec.size == ''large'' ? 53687091200.0 : 0.0)) || (has(self.spec.safekeepers.storage) && has(self.spec.safekeepers.storage.size)
            ? (type(self.spec.safekeepers.storage.size) == int ? double(self.spec.safekeepers.storage.size) : quantity(self.spec.safekeepers.storage.size).asApproximateFloat())
            : (!has(self.spec.size) ? 21474836480.0 : self.spec.size == ''small'' ? 5368709120.0 : self.spec.size == ''medium'' ? 21474836480.0
            : self.spec.size == ''large'' ? 53687091200.0 : 0.0)) >= quantity(self.status.volumes.safekeepers).asApproximateFloat()'
          message: 'spec.safekeepers.storage.size: a disk cannot shrink: write at least the former size, also beside a smaller spec.size'
        - rule: '!(has(self.status) && has(self.status.volumes) && has(self.status.volumes.pageServers)) || (has(self.spec.pageServers.cacheOnNode)
            ? self.spec.pageServers.cacheOnNode : has(self.spec.size) && self.spec.size == ''small'' && !(has(self.spec.pageServers.cache)
            && (has(self.spec.pageServers.cache.size) || has(self.spec.pageServers.cache.storageClass)))) || (has(self.spec.pageServers.cache)
            && has(self.spec.pageServers.cache.size) ? (type(self.spec.pageServers.cache.size) == int ? double(self.spec.pageServers.cache.size)
            : quantity(self.spec.pageServers.cache.size).asApproximateFloat()) : (!has(self.spec.size) ? 53687091200.0 : self.spec.size
            == ''small'' ? 536870912.0 : self.spec.size == ''medium'' ? 53687091200.0 : self.spec.size == ''large'' ? 107374182400.0
            : 0.0)) == (has(oldSelf.spec.pageServers.cache) && has(oldSelf.spec.pageServers.cache.size) ? (type(oldSelf.spec.pageServers.cache.size)
            == int ? double(oldSelf.spec.pageServers.cache.size) : quantity(oldSelf.spec.pageServers.cache.size).asApproximateFloat())
            : (!has(oldSelf.spec.size) ? 53687091200.0 : oldSelf.spec.size == ''small'' ? 536870912.0 : oldSelf.spec.size == ''medium''
            ? 53687091200.0 : oldSelf.spec.size == ''large'' ? 107374182400.0 : 0.0)) || (has(self.spec.pageServers.cache) && has(self.spec.pageServers.cache.size)
            ? (type(self.spec.pageServers.cache.size) == int ? double(self.spec.pageServers.cache.size) : quantity(self.spec.pageServers.cache.size).asApproximateFloat())
            : (!has(self.spec.size) ? 53687091200.0 : self.spec.size == ''small'' ? 536870912.0 : self.spec.size == ''medium'' ? 53687091200.0
            : self.spec.size == ''large'' ? 107374182400.0 : 0.0)) >= quantity(self.status.volumes.pageServers).asApproximateFloat()'
          message: 'spec.pageServers.cache.size: a disk cannot shrink: write at least the former size, also beside a smaller spec.size'
        - rule: '!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.declared) && self.status.bootstrap.declared)
            || has(self.spec.bootstrap.restore) || self.spec.bootstrap == oldSelf.spec.bootstrap'
          message: 'spec.bootstrap.initdb.postInitSQL: it was carried out when the lakebase was made: leave it as it was'
        - rule: '!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.logCreated) && self.status.bootstrap.logCreated)
            || (has(self.spec.bootstrap.restore) && has(self.spec.bootstrap.restore.from) ? self.spec.bootstrap.restore.from : '''')
            == (has(oldSelf.spec.bootstrap.restore) && has(oldSelf.spec.bootstrap.restore.from) ? oldSelf.spec.bootstrap.restore.from
            : '''')'
          message: 'spec.bootstrap.restore.from: it is read once, when the lakebase is made: leave it as it was'
        - rule: '!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.logCreated) && self.status.bootstrap.logCreated)
            || (has(self.spec.bootstrap.restore) && has(self.spec.bootstrap.restore.of) ? self.spec.bootstrap.restore.of : '''') ==
            (has(oldSelf.spec.bootstrap.restore) && has(oldSelf.spec.bootstrap.restore.of) ? oldSelf.spec.bootstrap.restore.of : '''')'
          message: 'spec.bootstrap.restore.of: it is read once, when the lakebase is made: leave it as it was'
        - rule: '!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.logCreated) && self.status.bootstrap.logCreated)
            || (has(self.spec.bootstrap.restore) && has(self.spec.bootstrap.restore.at) ? self.spec.bootstrap.restore.at : '''') ==
            (has(oldSelf.spec.bootstrap.restore) && has(oldSelf.spec.bootstrap.restore.at) ? oldSelf.spec.bootstrap.restore.at : '''')'
          message: 'spec.bootstrap.restore.at: it is read once, when the lakebase is made: leave it as it was'
        - rule: '!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.logCreated) && self.status.bootstrap.logCreated)
            || (has(self.spec.bootstrap.restore) && has(self.spec.bootstrap.restore.number) ? self.spec.bootstrap.restore.number : 0)
            == (has(oldSelf.spec.bootstrap.restore) && has(oldSelf.spec.bootstrap.restore.number) ? oldSelf.spec.bootstrap.restore.number
            : 0)'
          message: 'spec.bootstrap.restore.number: it is read once, when the lakebase is made: leave it as it was'
        - rule: '!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.declared) && self.status.bootstrap.declared)
            || (has(self.spec.bootstrap.restore) && has(self.spec.bootstrap.restore.database) ? self.spec.bootstrap.restore.database
            : '''') == (has(oldSelf.spec.bootstrap.restore) && has(oldSelf.spec.bootstrap.restore.database) ? oldSelf.spec.bootstrap.restore.database
            : '''')'
          message: 'spec.bootstrap.restore.database: it is read once, when the lakebase is made: leave it as it was'
        - rule: '!(has(self.status) && has(self.status.bootstrap) && has(self.status.bootstrap.declared) && self.status.bootstrap.declared)
            || (has(self.spec.bootstrap.restore) && has(self.spec.bootstrap.restore.owner) ? self.spec.bootstrap.restore.owner : '''')
            == (has(oldSelf.spec.bootstrap.restore) && has(oldSelf.spec.bootstrap.restore.owner) ? oldSelf.spec.bootstrap.restore.owner
            : '''')'
          message: 'spec.bootstrap.restore.owner: it is read once, when the lakebase is made: leave it as it was'
        - rule: '!(has(oldSelf.spec.backup) && has(oldSelf.spec.backup.stream) && oldSelf.spec.backup.stream && (has(oldSelf.spec.backup.maxLoss)
            || (has(self.status) && has(self.status.stream) && (!has(self.status.stream.sealedBy) || size(self.status.stream.sealedBy)
            == 0) && ((has(self.status.stream.maxLossMs) && self.status.stream.maxLossMs != 0) || (has(self.status.stream.withdrawingMs)
            && self.status.stream.withdrawingMs != 0))))) || (has(self.spec.backup) && has(self.spec.backup.stream) && self.spec.backup.stream
            && self.spec.backup.to.url == oldSelf.spec.backup.to.url && (has(self.spec.backup.to.endpoint) ? self.spec.backup.to.endpoint
            : '''') == (has(oldSelf.spec.backup.to.endpoint) ? oldSelf.spec.backup.to.endpoint : ''''))'
          message: 'spec.backup: a standby relies on maxLoss: remove that first, and stop or move the stream once the lakebase, awake,
            has written that to the bucket or has tried for 2min'
        - rule: has(self.spec.standby) == has(oldSelf.spec.standby)
          message: 'spec.standby: it can be neither added nor removed: use `promote`, or make a new lakebase'
        - rule: '!(has(self.status) && has(self.status.standby) && has(self.spec.standby) && has(oldSelf.spec.standby)) || ((!has(self.status.standby.promotion)
            || size(self.status.standby.promotion) == 0) && (!has(self.status.standby.seal) || size(self.status.standby.seal) == 0))
            || (self.spec.standby.from == oldSelf.spec.standby.from && (has(self.spec.standby.of) ? self.spec.standby.of : '''') ==
            (has(oldSelf.spec.standby.of) ? oldSelf.spec.standby.of : ''''))'
          message: 'spec.standby: `from` and `of` cannot change once a promotion has begun: leave them as they were'
        - rule: '!(has(self.spec.backup) && has(self.spec.backup.maxLoss) && has(self.spec.postgres) && has(self.spec.postgres.parameters))
            || self.spec.postgres.parameters.all(name, name.lowerAscii() != ''synchronous_commit'' || !(name in self.spec.postgres.parameters
            && self.spec.postgres.parameters[name] in [''0'', ''FALSE'', ''FALSe'', ''FALsE'', ''FALse'', ''FAlSE'', ''FAlSe'', ''FAlsE'',
            ''FAlse'', ''FaLSE'', ''FaLSe'', ''FaLsE'', ''FaLse'', ''FalSE'', ''FalSe'', ''FalsE'', ''False'', ''NO'', ''No'', ''OFF'',
            ''OFf'', ''OfF'', ''Off'', ''fALSE'', ''fALSe'', ''fALsE'', ''fALse'', ''fAlSE'', ''fAlSe'', ''fAlsE'', ''fAlse'', ''faLSE'',
            ''faLSe'', ''faLsE'', ''faLse'', ''falSE'', ''falSe'', ''falsE'', ''false'', ''nO'', ''no'', ''oFF'', ''oFf'', ''ofF'',
            ''off'']) || (oldSelf.hasValue() && has(oldSelf.value().spec.backup) && has(oldSelf.value().spec.backup.maxLoss) && has(oldSelf.value().spec.postgres)
            && has(oldSelf.value().spec.postgres.parameters) && name in oldSelf.value().spec.postgres.parameters && oldSelf.value().spec.postgres.parameters[name]
            in [''0'', ''FALSE'', ''FALSe'', ''FALsE'', ''FALse'', ''FAlSE'', ''FAlSe'', ''FAlsE'', ''FAlse'', ''FaLSE'', ''FaLSe'',
            ''FaLsE'', ''FaLse'', ''FalSE'', ''FalSe'', ''FalsE'', ''False'', ''NO'', ''No'', ''OFF'', ''OFf'', ''OfF'', ''Off'', ''fALSE'',
            ''fALSe'', ''fALsE'', ''fALse'', ''fAlSE'', ''fAlSe'', ''fAlsE'', ''fAlse'', ''faLSE'', ''faLSe'', ''faLsE'', ''faLse'',
            ''falSE'', ''falSe'', ''falsE'', ''false'', ''nO'', ''no'', ''oFF'', ''oFf'', ''ofF'', ''off'']))'
          message: 'spec: backup.maxLoss does not bound commits with synchronous_commit = off, which a cut-off primary goes on confirming:
            remove either maxLoss or that parameter'
          optionalOldSelf: true
    additionalPrinterColumns:
    - name: Phase
      type: string
      jsonPath: .status.phase
    - name: Primary
      type: string
      jsonPath: .status.primary
    - name: Replicas
      type: string
      jsonPath: .status.members.replicas
    - name: Spares
      type: string
      jsonPath: .status.members.spares
      priority: 1
    - name: Safekeepers
      type: string
      jsonPath: .status.members.safekeepers
      priority: 1
    - name: Page servers
      type: string
      jsonPath: .status.members.pageServers
      priority: 1
    - name: Survives
      type: string
      jsonPath: .status.survives
    - name: Term
      type: integer
      jsonPath: .status.term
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
