apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - aescbc:
      keys:
      - name: key1
        secret: dGVzdCBrZXkgZm9yIGFlc2NiYy4uLi4uLi4uLi4uLi4=
  - identity: {}
- resources: [configmaps]
  providers:
  - aesgcm:
      keys:
      - name: key1
        secret: dGVzdCBrZXkgZm9yIGFlc2djbS4uLi4uLi4uLi4uLi4=
  - identity: {}
- resources: [widgets.example.com]
  providers:
  - secretbox:
      keys:
      - name: key1
        secret: dGVzdCBrZXkgZm9yIHNlY3JldGJveC4uLi4uLi4uLi4=
  - identity: {}
