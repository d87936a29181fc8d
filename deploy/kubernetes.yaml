# Three sites in one cluster. deploy/README.md says how to make the Secret `store`.
# Sites must find each other before they are ready, by names that outlive their addresses.
apiVersion: v1
kind: Service
metadata: {name: store-sites}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: store}
  ports: [{name: sites, port: 7400}, {name: metrics, port: 9400}]
---
# A client stays with one site, where it reads its own writes.
apiVersion: v1
kind: Service
metadata: {name: store}
spec:
  sessionAffinity: ClientIP
  selector: {app: store}
  ports: [{name: redis, port: 6379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: store}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: store}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: store}
spec:
  serviceName: store-sites
  replicas: 3
  # The very first start needs all three.
  podManagementPolicy: Parallel
  # The others must find a replaced pod before the next one stops, and DNS may cache its old address for 30 s.
  minReadySeconds: 30
  selector: {matchLabels: {app: store}}
  template:
    metadata:
      # The alert rules find the sites by the second label, whatever the job that scrapes them is called.
      labels: {app: store, app.kubernetes.io/name: causalcast}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9400"}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: {matchLabels: {app: store}}
      containers:
        - name: store
          image: causalcast-store  # built from deploy/Containerfile; name it as your registry has it
          args:
            - $(POD)
            # With the namespace in its address, a volume that is restored in another one keeps away from this store.
            - --advertise=$(POD).store-sites.$(NAMESPACE).svc:7400
            - --pin-address
            - --group=store-$(NAMESPACE)  # a pod of another namespace may get the old IP address of a site
            - --join=store-0.store-sites:7400,store-1.store-sites:7400,store-2.store-sites:7400
            - --maxmemory=1gb
            - --set=save=21600 1
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: sites, containerPort: 7400}
            - {name: metrics, containerPort: 9400}
          startupProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 6, failureThreshold: 30}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 6, failureThreshold: 12}
          # A site is not ready only once its trouble has lasted, so one answer is enough.
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, timeoutSeconds: 6, periodSeconds: 2, failureThreshold: 1}
          resources:
            requests: {cpu: "1", memory: 3Gi}
            limits: {memory: 3Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /run/secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: secrets, secret: {secretName: store, defaultMode: 288}}  # 0440: a site refuses files that all can read
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
