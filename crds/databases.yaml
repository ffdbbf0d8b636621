# Generated from operator/src/lakebase_operator/api: edit the models there, and run `make generate`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: databases.lakebase.dev
spec:
  group: lakebase.dev
  names:
    kind: Database
    listKind: DatabaseList
    plural: databases
    singular: database
    categories:
    - lakebases
    shortNames:
    - lbdb
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: A database in a lakebase with an owner of the same name, whose login is in the Secret NAME-database.
        required:
        - spec
        properties:
          spec:
            description: What the application declares.
            properties:
              cluster:
                description: Name of the LakebaseCluster.
                maxLength: 40
                pattern: ^[a-z]([a-z0-9-]{0,38}[a-z0-9])?$
                type: string
              clusterNamespace:
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
                description: 'Unset: the namespace of the Database.'
              name:
                maxLength: 63
                pattern: ^[a-z0-9][-a-z0-9_.]*$
                type: string
                description: 'Name of the database and of its owner in PostgreSQL. Unset: `metadata.name`. A change leaves the old database
                  behind.'
              passwordSecret:
                description: 'On Kubernetes, a Secret with the key `password` and the label `lakebase.dev/database=NAME`, which the
                  operator only reads. Unset: the password is in the Secret NAME-database, and is random if that is new.'
                properties:
                  name:
                    maxLength: 200
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                required:
                - name
                type: object
            required:
            - cluster
            type: object
          status:
            description: What became of a Database.
            properties:
              observedGeneration:
                type: integer
                format: int64
              summary:
                description: The message of the condition `Ready`.
                type: string
              secretVersion:
                description: The `resourceVersion` of the Secret whose password PostgreSQL has.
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
            type: object
            x-kubernetes-preserve-unknown-fields: true
            default:
              observedGeneration: -1
        x-kubernetes-validations:
        - rule: size(self.metadata.name) <= 63
          message: 'metadata.name: write at most 63 characters'
        - rule: '!((has(self.spec.name) ? self.spec.name : self.metadata.name) in [''postgres'', ''template0'', ''template1'', ''public'',
            ''none'', ''all'', ''replication'', ''pgbouncer'']) && !(has(self.spec.name) ? self.spec.name : self.metadata.name).startsWith(''pg_'')
            && !(has(self.spec.name) ? self.spec.name : self.metadata.name).startsWith(''lakebase_'')'
          message: 'PostgreSQL or the operator uses this name: write another as spec.name'
    additionalPrinterColumns:
    - name: Cluster
      type: string
      jsonPath: .spec.cluster
    - name: Ready
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].status
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    - name: Reason
      type: string
      jsonPath: .status.summary
    subresources:
      status: {}
