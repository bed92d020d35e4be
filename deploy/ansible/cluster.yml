# Creates a heddle cluster from the inventory's hosts, and applies its definitions:
#
#   ansible-playbook -i inventory.ini cluster.yml
#
# Run it again to add hosts or to apply changed definitions. See docs/guide/automation.md.

- name: Read root's PATH
  hosts: heddle_managers:heddle_workers
  become: true
  gather_facts: false
  tasks:
    - name: Read PATH
      ansible.builtin.command: printenv PATH
      register: root_path
      changed_when: false
      check_mode: false

- name: Build the heddle cluster
  hosts: heddle_managers:heddle_workers
  become: true
  gather_facts: false
  environment:
    HEDDLE_HOST: unix:///run/heddle/heddle.sock # ignore root's current context
    PATH: "{{ root_path.stdout }}:/usr/local/bin" # sudo omits it on RHEL
  vars:
    ansible_pipelining: true # keeps join tokens out of temporary files
    definitions: "{{ heddle_definitions | default(playbook_dir + '/cluster.toml') }}"
    cluster: "{{ seed_status.stdout | from_json }}"
    own: "{{ own_status.stdout | from_json }}"
    wanted_role: "{{ 'manager' if inventory_hostname in groups.heddle_managers else 'worker' }}"

  tasks:
    # This asks every manager, even with --limit. Otherwise a reinstalled host would create a second cluster.
    - name: Read the managers' status
      ansible.builtin.command: heddle status --format json
      delegate_to: "{{ item }}"
      loop: "{{ groups.heddle_managers }}"
      run_once: true
      register: managers
      changed_when: false
      check_mode: false

    # A manager that is locked or was removed has a cluster, so the next task fails on it with the reason.
    - name: Choose the manager that the other hosts join
      ansible.builtin.set_fact:
        seed: "{{ (running + in_cluster + groups.heddle_managers) | first }}"
      vars:
        status: "{{ dict(groups.heddle_managers | zip(managers.results | map(attribute='stdout') | map('from_json'))) | dict2items }}"
        in_cluster: "{{ status | selectattr('value.Cluster', 'defined') | map(attribute='key') | list }}"
        running: "{{ status | selectattr('value.Role', 'defined') | selectattr('value.Role', '==', 'manager') | map(attribute='key') | list }}"
      run_once: true

    - name: Create the cluster
      ansible.builtin.command:
        argv: "{{ ['heddle', 'init', '--if-not-exists'] + (['--advertise-addr', address] if address else []) }}"
      vars:
        address: "{{ hostvars[seed].heddle_advertise_addr | default('') }}"
      delegate_to: "{{ seed }}"
      run_once: true
      register: init
      changed_when: "init.rc == 0 and 'heddle: unchanged:' not in init.stderr"
      failed_when: false
      no_log: true # it prints a join token

    - name: Report a failure to create the cluster
      ansible.builtin.fail:
        msg: "{{ init.stderr or init.msg }}"
      run_once: true
      when: init.rc | default(0) != 0

    - name: Read the cluster's ID and address
      ansible.builtin.command: heddle status --format json
      delegate_to: "{{ seed }}"
      run_once: true
      register: seed_status
      changed_when: false
      check_mode: false

    - name: Read this host's status
      ansible.builtin.command: heddle status --format json
      register: own_status
      changed_when: false
      check_mode: false

    - name: Check the cluster and role of a host that has joined
      ansible.builtin.assert:
        that:
          - own.Cluster == cluster.Cluster
          - own.Role == wanted_role
        fail_msg: "{{ inventory_hostname }} is a {{ own.Role }} in cluster {{ own.Cluster }}, which the inventory does not describe"
        quiet: true
      when: own.Member

    - name: Report a host that would join
      ansible.builtin.debug:
        msg: "{{ inventory_hostname }} is not in the cluster"
      when: not own.Member and ansible_check_mode
      changed_when: true

    # A token is created only for a host that needs one, so that a second run changes nothing.
    - name: Join the cluster
      when: not own.Member and not ansible_check_mode
      block:
        - name: Create a single-use join token
          ansible.builtin.command: heddle token create {{ wanted_role }} --uses 1 --ttl 1h --quiet
          delegate_to: "{{ seed }}"
          register: token
          failed_when: false
          no_log: true

        - name: Join with the token on standard input
          ansible.builtin.command:
            argv: "{{ ['heddle', 'join', '--if-not-exists', cluster.Addr, '--token-file', '-']
              + (['--advertise-addr', heddle_advertise_addr] if heddle_advertise_addr is defined else []) }}"
            stdin: "{{ token.stdout }}"
          throttle: 1
          when: token.rc == 0
          register: join
          failed_when: false
          no_log: true

        # no_log would hide the error, which never contains the token.
        - name: Report a failure to join
          ansible.builtin.fail:
            msg: "{{ join.stderr if token.rc == 0 else token.stderr }}"
          when: token.rc != 0 or join.rc != 0

    - name: Apply the definitions
      ansible.builtin.command:
        cmd: >-
          heddle apply - --format json
          {{ '--prune' if heddle_prune | default(false) | bool else '' }}
          {{ '--dry-run' if ansible_check_mode else '' }}
        stdin: "{{ lookup('ansible.builtin.file', definitions) }}"
      delegate_to: "{{ seed }}"
      run_once: true
      when: cluster.Member # false only in check mode
      check_mode: false
      register: apply
      failed_when: apply.rc not in [0, 3] # 3: a dry run found changes
      changed_when: apply.rc in [0, 3] and (apply.stdout | from_json).Changed
