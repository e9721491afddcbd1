# Three pods, in which the agent is PID 1. It launches your server on the writer, and every pod's proxy leads there.
# The server must listen on port 8080, and keep its data only in the database file and the directory below.
# Needs Kubernetes 1.30 or newer. Add the agent to your server's image, set that image and the server's command below, then apply:
#   docker build -f scripts/deploy/Containerfile --build-arg BASE=my-server -t basic-agent .
#   kubectl create secret generic basic-agent --from-literal=peer-secret=$(openssl rand -hex 32)
#   kubectl apply -f kubernetes.yaml
apiVersion: v1
kind: Service
metadata:
  name: app-peers
spec:
  clusterIP: None
  # Agents must find each other to become ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: app }
  ports:
    - { name: peer, port: 9400 }
    - { name: gossip, port: 9400, protocol: UDP }
    - { name: metrics, port: 9403 }
---
apiVersion: v1
kind: Service
metadata:
  name: app
spec:
  selector: { app.kubernetes.io/name: app }
  ports:
    - { name: http, port: 80, targetPort: proxy }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: app
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: app }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: app
spec:
  replicas: 3
  serviceName: app-peers
  # After a full outage, the first pod must not serve alone from old data. Updates still go one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: app }
  template:
    metadata:
      labels: { app.kubernetes.io/name: app }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: app }
      containers:
        - name: basic-agent
          image: basic-agent
          args: [run, --, /app/server]
          env:
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: BASIC_AGENT_NODE_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: BASIC_AGENT_PEER_SECRET
              valueFrom: { secretKeyRef: { name: basic-agent, key: peer-secret } }
            - { name: BASIC_AGENT_PEER_LISTEN, value: "$(POD_IP):9400" }
            - { name: BASIC_AGENT_PEER_SEEDS, value: "app-peers:9400" }
            - { name: BASIC_AGENT_PROXY_LISTEN, value: "0.0.0.0:9402" }
            - { name: BASIC_AGENT_API_AUTH, value: accounts }
            - { name: BASIC_AGENT_API_PROBE_LISTEN, value: "0.0.0.0:9403" }
            - { name: BASIC_AGENT_APP_URL, value: "http://127.0.0.1:8080" }
            # Point your server at the same file and directory. Put existing data on the volume of app-0 before the first start.
            - { name: BASIC_AGENT_DATABASE_URL, value: "sqlite:/data/app.db" }
            - { name: BASIC_AGENT_APP_DIRECTORIES, value: /data/uploads }
            # A majority elects the writer, and a write is acknowledged once a standby has it.
            - { name: BASIC_AGENT_DATABASE_TOPOLOGY, value: primary }
            - { name: BASIC_AGENT_APP_RUN_ON, value: writer }
          ports:
            - { name: proxy, containerPort: 9402 }
            - { name: metrics, containerPort: 9403 }
          startupProbe:
            httpGet: { path: /healthz, port: metrics }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 2
          lifecycle:
            # The Service needs a moment to stop sending connections.
            preStop: { sleep: { seconds: 5 } }
          resources:
            requests: { cpu: 100m, memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
            # A file that the server wrote here would be lost with the pod.
            readOnlyRootFilesystem: true
          volumeMounts:
            - { name: data, mountPath: /var/lib/basic-agent, subPath: agent }
            - { name: data, mountPath: /data, subPath: app }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: tmp, emptyDir: {} }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
