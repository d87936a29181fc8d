# A tree of three MQTT brokers: a root and two sites. README.md says how to make the Secret `mqtt`.
# The image names the journal, the secret's file, and the ports of the tree and the metrics.
# A session lives at one node, so clients connect to a pod's own name, such as mqtt-site-0.mqtt:1883.
# Nodes must find each other before they are ready, by names that outlive their addresses.
apiVersion: v1
kind: Service
metadata: {name: mqtt}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: mqtt}
  ports: [{name: mqtt, port: 1883}, {name: tree, port: 7400}, {name: metrics, port: 9400}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: mqtt}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: mqtt}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mqtt-root}
spec:
  serviceName: mqtt
  replicas: 1
  podManagementPolicy: Parallel
  minReadySeconds: 30
  selector: {matchLabels: {app: mqtt, role: root}}
  template:
    metadata:
      labels: {app: mqtt, role: root, app.kubernetes.io/name: causalcast}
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
          labelSelector: {matchLabels: {app: mqtt}}
      containers:
        - name: node
          image: causalcast-store  # built from deploy/Containerfile; name it as your registry has it
          command: [causalcast, node]
          args:
            - hq
            - --stack=locamu
            # A root that has lost its volume finds its tree again through a child.
            - --join=mqtt-root-0.mqtt:7400,mqtt-site-0.mqtt:7400,mqtt-site-1.mqtt:7400
            - --advertise=$(POD).mqtt.$(NAMESPACE).svc:7400
            - --pin-address
            - --group=mqtt-$(NAMESPACE)  # a pod of another namespace may get the old IP address of a node
            - --mqtt=:1883
            - --mqtt-qos0-max-age=10  # commands with QoS 0 must not catch up after an outage
            - --mqtt-password-file=/run/secrets/password
            - --control=/tmp/control
          env:
            - {name: CAUSALCAST_PASSWORD_FILE, value: ""}  # the image sets it for the store
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          ports:
            - {name: mqtt, containerPort: 1883}
            - {name: tree, containerPort: 7400}
            - {name: metrics, containerPort: 9400}
          startupProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 6, failureThreshold: 30}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 6, failureThreshold: 12}
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, timeoutSeconds: 6}
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /run/secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: secrets, secret: {secretName: mqtt, defaultMode: 288}}  # 0440: a node refuses files that all can read
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mqtt-site}
spec:
  serviceName: mqtt
  replicas: 2
  podManagementPolicy: Parallel
  minReadySeconds: 30
  selector: {matchLabels: {app: mqtt, role: site}}
  template:
    metadata:
      labels: {app: mqtt, role: site, app.kubernetes.io/name: causalcast}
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
          labelSelector: {matchLabels: {app: mqtt}}
      containers:
        - name: node
          image: causalcast-store  # built from deploy/Containerfile; name it as your registry has it
          command: [causalcast, node]
          args:
            - hq.$(POD)
            - --stack=locamu
            # A node's name is its path from the root, and it joins through its parent.
            - --join=mqtt-root-0.mqtt:7400
            - --advertise=$(POD).mqtt.$(NAMESPACE).svc:7400
            - --pin-address
            - --group=mqtt-$(NAMESPACE)  # a pod of another namespace may get the old IP address of a node
            - --mqtt=:1883
            - --mqtt-qos0-max-age=10  # commands with QoS 0 must not catch up after an outage
            - --mqtt-password-file=/run/secrets/password
            - --control=/tmp/control
          env:
            - {name: CAUSALCAST_PASSWORD_FILE, value: ""}  # the image sets it for the store
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          ports:
            - {name: mqtt, containerPort: 1883}
            - {name: tree, containerPort: 7400}
            - {name: metrics, containerPort: 9400}
          startupProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 6, failureThreshold: 30}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, timeoutSeconds: 6, failureThreshold: 12}
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, timeoutSeconds: 6}
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /run/secrets, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: secrets, secret: {secretName: mqtt, defaultMode: 288}}  # 0440: a node refuses files that all can read
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
