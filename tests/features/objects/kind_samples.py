"""A sample of each built-in kind that neither shop.yaml nor a new API server provides. Many have explicit zeros."""

import base64

import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

_SAMPLES = """
- kind: Pod
  spec: &pod {containers: [{name: a, image: a, env: [{name: EMPTY, value: ""}]}], enableServiceLinks: false}
- {kind: PodTemplate, template: &template {metadata: {labels: {a: b}}, spec: *pod}}
- {kind: ReplicationController, spec: {replicas: 0, template: *template}}
- {kind: DaemonSet, spec: &workload {selector: {matchLabels: {a: b}}, template: *template}}
- {kind: ReplicaSet, spec: {<<: *workload, replicas: 0}}
- kind: PersistentVolumeClaim
  spec: &claim {accessModes: [ReadWriteOnce], storageClassName: "", resources: {requests: {storage: 1Gi}}}
- {kind: StatefulSet, spec: {<<: *workload, replicas: 0, volumeClaimTemplates: [{metadata: {name: a}, spec: *claim}]}}
- {kind: ControllerRevision, revision: 0, data: {a: [0, false]}}
- {kind: Job, spec: &job {backoffLimit: 0, template: {spec: {<<: *pod, restartPolicy: Never}}}}
- {kind: CronJob, spec: {schedule: "0 0 * * *", failedJobsHistoryLimit: 0, jobTemplate: {spec: *job}}}
- kind: PersistentVolume
  spec:
    accessModes: [ReadWriteOnce]
    capacity: {storage: 1Gi}
    hostPath: {path: /data}
    claimRef: {namespace: shop, name: sample, uid: stale}
- {kind: Service, metadata: {name: headless}, spec: {clusterIP: None}}
- {kind: Service, metadata: {name: chosen}, spec: {clusterIP: 10.96.0.10, type: NodePort, ports: [{port: 1, nodePort: 30001}]}}
- {kind: Service, spec: {type: LoadBalancer, externalTrafficPolicy: Local, ports: [{port: 1}]}}
- {kind: Endpoints, subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 1}]}]}
- {kind: EndpointSlice, addressType: IPv4, endpoints: [{addresses: [192.0.2.1], conditions: {ready: false}}]}
- {kind: Event, involvedObject: {namespace: shop}, message: hello}
- {kind: LimitRange, spec: {limits: [{type: PersistentVolumeClaim, max: {storage: 1Ti}}]}}
- {kind: ResourceQuota, metadata: {namespace: kube-public}, spec: {hard: {pods: "0"}}}
- {kind: Node, spec: {unschedulable: true}}
- {kind: ServiceAccount, automountServiceAccountToken: false}
- {kind: Secret}
- kind: HorizontalPodAutoscaler
  spec:
    maxReplicas: 2
    scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
    behavior: {scaleDown: {stabilizationWindowSeconds: 0}}
- {kind: PodDisruptionBudget, spec: {maxUnavailable: 0, selector: {}}}
- {kind: Lease, spec: {leaseTransitions: 0, renewTime: "2026-01-01T00:00:00.000120Z"}}
- {kind: Ingress, spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}}
- {kind: IngressClass, spec: {controller: example.com/a}}
- {kind: NetworkPolicy, spec: {podSelector: {}, ingress: [{}, {from: [{namespaceSelector: {}}]}]}}
- {kind: RuntimeClass, handler: a}
- {kind: Role, rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]}
- {kind: ClusterRole, aggregationRule: {clusterRoleSelectors: [{matchLabels: {a: b}}]}}
- {kind: RoleBinding, roleRef: {kind: Role, name: sample}, subjects: [{kind: User, name: a}]}
- {kind: ClusterRoleBinding, roleRef: {kind: ClusterRole, name: sample}}
- {kind: PriorityClass, value: 0}
- {kind: StorageClass, provisioner: example.com/a, allowVolumeExpansion: false}
- {kind: CSIDriver, spec: {attachRequired: false}}
- {kind: CSINode, spec: {drivers: []}}
- {kind: CSIStorageCapacity, storageClassName: sample, capacity: "0"}
- {kind: VolumeAttachment, spec: {attacher: a, nodeName: sample, source: {persistentVolumeName: sample}}}
- {kind: VolumeAttributesClass, driverName: a, parameters: {a: b}}
- kind: MutatingWebhookConfiguration
  webhooks: &webhooks
  - {name: a.example.com, sideEffects: None, admissionReviewVersions: [v1], clientConfig: &client {url: "@URL@"}}
- {kind: ValidatingWebhookConfiguration, webhooks: *webhooks}
- kind: ValidatingAdmissionPolicy
  spec:
    matchConstraints: &match {resourceRules: [{apiGroups: [a], apiVersions: [v1], operations: [CREATE], resources: [a]}]}
    validations: [{expression: "true"}]
- {kind: ValidatingAdmissionPolicyBinding, spec: {policyName: sample, validationActions: [Deny]}}
- kind: MutatingAdmissionPolicy
  spec:
    matchConstraints: *match
    reinvocationPolicy: Never
    mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{}"}}]
- {kind: MutatingAdmissionPolicyBinding, spec: {policyName: sample}}
- kind: CustomResourceDefinition
  metadata: {name: gadgets.example.com}
  spec:
    group: example.com
    scope: Cluster
    names: {plural: gadgets, kind: Gadget}
    conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: *client}}
    versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}
    - name: v2
      served: false
      storage: false
      schema: {openAPIV3Schema: {type: object, properties: {a: {type: integer, minimum: 0}}}}
      additionalPrinterColumns: [{name: A, type: integer, jsonPath: .a}]
- {kind: CertificateSigningRequest, spec: {signerName: example.com/a, usages: [client auth], request: "@PEM@"}}
- {kind: ClusterTrustBundle, spec: {trustBundle: "@CA@"}}
- kind: PodCertificateRequest
  spec: {signerName: example.com/a, podName: a, podUID: a, serviceAccountName: a, serviceAccountUID: a,
    nodeName: a, nodeUID: a, stubPKCS10Request: "@DER@"}
- {kind: DeviceClass, spec: {}}
- {kind: DeviceTaintRule, spec: {taint: {key: a, effect: NoSchedule}}}
- {kind: ResourceClaim, spec: &devices {devices: {requests: [{name: a, exactly: {deviceClassName: sample}}]}}}
- {kind: ResourceClaimTemplate, spec: {spec: *devices}}
- kind: ResourceSlice
  spec:
    driver: example.com
    nodeName: sample
    pool: {name: a, generation: 0, resourceSliceCount: 1}
    devices: [{name: a, attributes: {index: {int: 0}}}]
- {kind: StorageVersionMigration, spec: {resource: {group: apps, resource: deployments}}}
"""


def samples(versions: dict[str, str], ca: str, url: str) -> list[dict]:
    """Return the samples of the kinds that have an apiVersion in ``versions``. Webhooks name ``url`` but are never called."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    request = builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    text = _SAMPLES.replace("@CA@", ca.replace("\n", "\\n")).replace("@URL@", url)
    for name in ("PEM", "DER"):
        encoded = request.public_bytes(getattr(serialization.Encoding, name))
        text = text.replace(f"@{name}@", base64.b64encode(encoded).decode())
    metadata = {"name": "sample", "namespace": "shop"}
    return [
        {**obj, "apiVersion": versions[obj["kind"]], "metadata": metadata | obj.get("metadata", {})}
        for obj in yaml.safe_load(text)
        if obj["kind"] in versions
    ]
