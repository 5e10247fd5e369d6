good:
  files:
    controller-n0.conf: {base: controller-n0.conf}
    controller-n1.conf: {base: controller-n1.conf}
    controller-n2.conf: {base: controller-n2.conf}
    n0.conf: {base: controller-mode.conf}
    n1.conf:
      base: controller-mode.conf
      replace:
        brokerIP1=10.0.0.1: brokerIP1=10.0.0.2
bad:
  files:
    controller-n0.conf: {base: controller-n0.conf}
    controller-n1.conf: {base: controller-n1.conf}
    controller-n2.conf: {base: controller-n2.conf}
    n0.conf:
      base: controller-mode.conf
      remove:
        - controllerAddr=10.0.0.1:9878;10.0.0.2:9878;10.0.0.3:9878
    n1.conf: {base: good}
  at: ['n0.conf:1']
