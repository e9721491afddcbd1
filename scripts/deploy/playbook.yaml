# Installs or upgrades the hosts of the group basic_agent, one at a time, and halts at the first failure.
#   basic_agent_package   the .deb on the control machine
#   basic_agent_secret    at least 32 random characters; keep it in Ansible Vault
#   basic_agent_address   per host: the IPv4 address at which the other nodes reach it
#   basic_agent_settings  further TOML tables, such as [app], [database] and [proxy];
#                         [database] gets require_majority = true unless you set it,
#                         and the API goes by accounts unless you give [api]
- name: Deploy Basic Agent
  hosts: basic_agent
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Upload the package
      ansible.builtin.copy:
        src: "{{ basic_agent_package }}"
        dest: /var/cache/basic-agent.deb
        mode: "0644"

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/basic-agent.deb
      notify: Restart the agent

    - name: Store the cluster secret
      ansible.builtin.copy:
        content: "{{ basic_agent_secret }}"
        dest: /etc/basic-agent/peer.secret
        group: basic-agent
        mode: "0640"
        # Changing it would split the cluster; `basic-agent keys rotate` replaces keys.
        force: false
      no_log: true

    - name: Write the configuration
      ansible.builtin.copy:
        content: |
          [node]
          id = "{{ inventory_hostname }}"
          data_dir = "/var/lib/basic-agent/basic-agent-data"

          [peer]
          listen = "{{ basic_agent_address }}:9400"
          seeds = [{% for host in groups.basic_agent %}"{{ hostvars[host].basic_agent_address }}:9400", {% endfor %}]
          secret_file = "/etc/basic-agent/peer.secret"

          {% if "[api]" not in basic_agent_settings | default("") %}
          [api]
          auth = "accounts"

          {% endif %}
          {% for line in (basic_agent_settings | default("")).splitlines() %}
          {{ line }}
          {% if line.strip().startswith("[database]") and "require_majority" not in basic_agent_settings %}
          require_majority = true
          {% endif %}
          {% endfor %}
        dest: /etc/basic-agent/basic-agent.toml
        group: basic-agent
        mode: "0640"
        validate: basic-agent config check --config %s
      notify: Restart the agent

  post_tasks:
    - name: Enable the agent
      ansible.builtin.systemd:
        name: basic-agent
        enabled: true
        state: started

    - name: Wait until the node has caught up and its app serves
      ansible.builtin.command: basic-agent apps --json --config /etc/basic-agent/basic-agent.toml
      register: apps
      changed_when: false
      until: >-
        apps.rc == 0 and
        inventory_hostname in (apps.stdout | from_json).nodes | selectattr("serving") | map(attribute="node")
      retries: 60
      delay: 2

  handlers:
    - name: Restart the agent
      ansible.builtin.systemd:
        name: basic-agent
        state: restarted
