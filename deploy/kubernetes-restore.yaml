# A patch for the StatefulSet in kubernetes.yaml, used to restore a backup (docs/deploy.md). It starts one pod that has
# its volume, but runs no node. Applying kubernetes.yaml again reverts the patch.
spec:
  replicas: 1
  template:
    spec:
      containers:
        - name: kv
          command: [sleep, infinity]
          args: null
          livenessProbe: null
          readinessProbe: null
