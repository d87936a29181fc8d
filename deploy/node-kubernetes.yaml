# Three nodes in one cluster. The pods must start together and find each other before they are ready, hence `Parallel`
# and `publishNotReadyAddresses`. Each advertises its DNS name, which outlives its IP address. More replicas join
# through the first three.
apiVersion: v1
kind: Service
metadata: {name: cast}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: cast}
  ports: [{name: group, port: 7400}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cast}
spec:
  serviceName: cast
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: cast}}
  template:
    metadata: {labels: {app: cast}}
    spec:
      containers:
        - name: node
          image: your-image  # with causalcast[metrics] installed
          command: [causalcast, node]
          env:
            - {name: CAUSALCAST_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: CAUSALCAST_LISTEN, value: ":7400"}
            - {name: CAUSALCAST_ADVERTISE, value: "$(CAUSALCAST_NAME).cast:7400"}
            - {name: CAUSALCAST_JOIN, value: "cast-0.cast:7400,cast-1.cast:7400,cast-2.cast:7400"}
            - {name: CAUSALCAST_JOURNAL, value: /data/journal}
            - {name: CAUSALCAST_PIN_ADDRESS, value: "true"}
            - {name: CAUSALCAST_CONTROL, value: /tmp/control}
            - {name: CAUSALCAST_METRICS, value: ":9400"}
          startupProbe: {httpGet: {path: /livez, port: 9400}, timeoutSeconds: 6, failureThreshold: 30}
          livenessProbe: {httpGet: {path: /livez, port: 9400}, timeoutSeconds: 6}
          readinessProbe: {httpGet: {path: /readyz, port: 9400}, timeoutSeconds: 6}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
