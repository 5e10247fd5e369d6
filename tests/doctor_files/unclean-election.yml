good:
  files:
    controller-n0.conf: {base: controller-n0.conf}
    controller-n1.conf:
      base: controller-n1.conf
      append:
        - enableElectUncleanMaster=false
    controller-n2.conf: {base: controller-n2.conf}
bad:
  files:
    controller-n0.conf: {base: controller-n0.conf}
    controller-n1.conf:
      base: controller-n1.conf
      append:
        - enableElectUncleanMaster=true
    controller-n2.conf: {base: controller-n2.conf}
  at: ['controller-n1.conf:5']
