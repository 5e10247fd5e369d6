good:
  files:
    controller.conf: {base: controller-n0.conf}
bad:
  files:
    controller.conf:
      base: controller-n0.conf
      append:
        - controllerType=jRaft
  at: ['controller.conf:5']
