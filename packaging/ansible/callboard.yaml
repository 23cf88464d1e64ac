# Starts a Callboard cluster, or upgrades it one host at a time. See docs/ansible.md.
#
#   ansible-playbook -i inventory callboard.yaml -e package=callboard_VERSION_amd64.deb

- name: Start the members that have never run
  hosts: callboard
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Upload the package
      ansible.builtin.copy: {src: "{{ package }}", dest: /root/callboard.deb, mode: "0644"}

    - name: Look for an existing member
      ansible.builtin.shell: systemctl is-enabled callboard || systemctl is-active callboard || test -e /var/lib/callboard/member
      register: existing
      changed_when: false
      failed_when: false
      check_mode: false

    - when: existing.rc != 0
      block:
        - name: Install the package
          ansible.builtin.apt: {deb: /root/callboard.deb}

        - name: Configure the member
          ansible.builtin.blockinfile:
            path: /etc/default/callboard
            block: |
              ETCD_NAME={{ inventory_hostname }}
              ETCD_LISTEN_CLIENT_URLS=http://{{ address }}:2379,http://127.0.0.1:2379
              ETCD_ADVERTISE_CLIENT_URLS=http://{{ address }}:2379
              ETCD_LISTEN_PEER_URLS=http://{{ address }}:2380
              ETCD_INITIAL_ADVERTISE_PEER_URLS=http://{{ address }}:2380
              ETCD_LISTEN_METRICS_URLS=http://{{ address }}:2381
              ETCD_INITIAL_CLUSTER={% for host in groups.callboard %}{{ host }}=http://{{ hostvars[host].address }}:2380{{ "" if loop.last else "," }}{% endfor +%}
              ETCD_WAIT_FOR_ALL_FOUNDERS=true

        # The unit has started only once the other members run, so nothing may wait for it here.
        - name: Start the member
          ansible.builtin.systemd: {name: callboard, enabled: true, state: started, no_block: true}

        - &wait_for_member
          name: Wait until the member is ready
          ansible.builtin.uri: {url: "http://{{ address }}:2381/readyz", use_proxy: false}
          register: ready
          until: ready.status == 200
          retries: 30
          delay: 2

- name: Upgrade one member at a time
  hosts: callboard
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Check that all other members are ready
      ansible.builtin.uri: {url: "http://{{ hostvars[item].address }}:2381/readyz", use_proxy: false}
      loop: "{{ groups.callboard | difference([inventory_hostname]) }}"

    # This restarts the member, and succeeds even if the member does not come back.
    - name: Install the package
      ansible.builtin.apt: {deb: /root/callboard.deb, allow_downgrade: true}

    - name: Start the member if it is not running
      ansible.builtin.systemd: {name: callboard, state: started}

    - *wait_for_member
