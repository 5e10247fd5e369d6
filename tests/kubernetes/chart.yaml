# A cluster in the style of the public Helm charts, without anything of rmqkit's manifests: one StatefulSet for the group,
# a headless Service, a JVM below a start script, and a NameServer in a Deployment whose JVM is PID 1.
apiVersion: v1
kind: Service
metadata: {name: mq-nameserver}
spec:
  selector: {component: nameserver}
  ports: [{port: 9876, targetPort: main}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: mq-nameserver}
spec:
  selector: {matchLabels: {component: nameserver}}
  template:
    metadata: {labels: {component: nameserver}}
    spec:
      containers:
        - name: main
          image: rmqkit/rocketmq:4.9.7
          args: [namesrv]
          ports: [{name: main, containerPort: 9876}]
          readinessProbe: {tcpSocket: {port: main}, periodSeconds: 2}
---
apiVersion: v1
kind: Service
metadata: {name: mq-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {component: broker}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mq-broker}
spec:
  replicas: 3
  serviceName: mq-headless
  podManagementPolicy: Parallel
  selector: {matchLabels: {component: broker}}
  template:
    metadata: {labels: {component: broker}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {component: broker}}}
      securityContext: {fsGroup: 3000}
      containers:
        - name: log-shipper
          image: rmqkit/rocketmq:4.9.7
          command: [sleep, infinity]
        - name: main
          image: rmqkit/rocketmq:4.9.7
          command: [sh, -c, 'export RMQ_CONF_dLegerSelfId=n${HOSTNAME##*-}; rmq broker; exit']
          env:
            - {name: RMQ_HEAP, value: 256m}
            - {name: RMQ_JAVA_OPTS, value: "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"}
            - {name: RMQ_CONF_brokerName, value: broker-a}
            - {name: RMQ_CONF_brokerRole, value: SLAVE}
            - {name: RMQ_CONF_brokerId, value: "1"}
            - {name: RMQ_CONF_brokerIP1, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: RMQ_CONF_namesrvAddr, value: "mq-nameserver:9876"}
            - {name: RMQ_CONF_enableDLegerCommitLog, value: "true"}
            - {name: RMQ_CONF_dLegerGroup, value: broker-a}
            - name: RMQ_CONF_dLegerPeers
              value: n0-mq-broker-0.mq-headless:40911;n1-mq-broker-1.mq-headless:40911;n2-mq-broker-2.mq-headless:40911
          ports: [{name: main, containerPort: 10911}, {name: con-nameserver, containerPort: 10909}]
          readinessProbe: {tcpSocket: {port: main}, periodSeconds: 2}
          volumeMounts: [{name: data, mountPath: /var/lib/rocketmq}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 4Gi}}}
