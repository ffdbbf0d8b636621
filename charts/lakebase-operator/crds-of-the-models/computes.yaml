# Generated from operator/src/lakebase_operator/api: edit the models there, and run `make generate`.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: computes.lakebase.dev
spec:
  group: lakebase.dev
  names:
    kind: Compute
    listKind: ComputeList
    plural: computes
    singular: compute
    categories:
    - lakebases
  scope: Namespaced
  versions:
  - name: v1alpha1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        description: 'One compute: a PostgreSQL and its agent. Written by the operator.'
        required:
        - spec
        properties:
          spec:
            description: The cluster and the identity of this compute.
            properties:
              cluster:
                description: Name of the LakebaseCluster.
                type: string
              writer:
                description: UUID of this compute as a writer, to which terms are granted. No other compute ever uses it.
                type: string
            required:
            - cluster
            - writer
            type: object
          status:
            description: State of the member. Written only when the state changes, so position and lag are as of that moment.
            properties:
              role:
                description: 'Only for a compute: `primary`, `replica` or `spare`.'
                type: string
              state:
                description: '`runs`, `missing` (its node does not answer), `ended`, `silent`, or a state that the member reports itself.'
                type: string
              since:
                description: When the present state began.
                type: string
              node:
                type: string
              position:
                description: 'The member''s WAL position: flushed by a safekeeper, replayed by a replica, ingested by a page server,
                  or committed by the primary.'
                type: string
              lag:
                description: Amount of committed WAL that the member lacks; shown from 16 MiB on.
                type: string
              message:
                description: Why the member is not healthy.
                type: string
            type: object
            x-kubernetes-preserve-unknown-fields: true
    additionalPrinterColumns:
    - name: Cluster
      type: string
      jsonPath: .spec.cluster
    - name: Writer
      type: string
      jsonPath: .spec.writer
      priority: 1
    - name: Role
      type: string
      jsonPath: .status.role
    - name: State
      type: string
      jsonPath: .status.state
    - name: Since
      type: date
      jsonPath: .status.since
    - name: Node
      type: string
      jsonPath: .status.node
    - name: Lag
      type: string
      jsonPath: .status.lag
    - name: Position
      type: string
      jsonPath: .status.position
      priority: 1
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    - name: Why
      type: string
      jsonPath: .status.message
    subresources:
      status: {}
