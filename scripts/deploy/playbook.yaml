# Installs or upgrades the hosts of the group basic_agent, one at a time, and halts at the first failure.
#   basic_agent_package   the .deb on the control machine
#   basic_agent_secret    at least 32 random characters; keep it in Ansible Vault
#   basic_agent_address   per host: the IPv4 address at which the other nodes reach it
#   basic_agent_settings  further TOML tables, such as [app], [database] and [proxy]
# Unless you set them, the API goes by accounts, and [database] gets require_majority = true and topology = "primary".
# A host that already has a database keeps its topology. With "primary", SQLite needs [app] command or unit. A database
# server needs [database] data_dir and the drop-in primary.conf, which the manual's deployment.md describes.
- name: Deploy Basic Agent
  hosts: basic_agent
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  vars:
    config_file: /etc/basic-agent/basic-agent.toml
    own_settings: "{{ basic_agent_settings | default('') }}"
    database_table: '(?ms)^\s*\[database\](.*?)(?=^\s*\[|\Z)'
    own_database: "{{ own_settings | regex_findall(database_table) | join }}"
    former_database: "{{ former.content | default('') | b64decode | regex_findall(database_table) | join }}"
    former_topology: '{{ former_database | regex_findall("(?m)^ *topology *= *.([a-z-]+)") | join }}'
    # A file without a topology is from a release whose default was per-node.
    topology: "{{ former_topology or ('per-node' if 'url' in former_database else 'primary') }}"
  tasks:
    - name: Look for an earlier configuration
      ansible.builtin.stat:
        path: "{{ config_file }}"
      register: earlier

    - name: Read it
      ansible.builtin.slurp:
        src: "{{ config_file }}"
      register: former
      when: earlier.stat.exists
      no_log: true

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

          {% if "[api]" not in own_settings %}
          [api]
          auth = "accounts"

          {% endif %}
          {% for line in own_settings.splitlines() %}
          {{ line }}
          {% if line.strip().startswith("[api]") and own_settings is not search("(?m)^ *auth *=") %}
          auth = "accounts"
          {% endif %}
          {% if line.strip().startswith("[database]") and own_database is not search("(?m)^ *topology *=") %}
          topology = "{{ topology }}"
          {% endif %}
          {% if line.strip().startswith("[database]") and own_database is not search("(?m)^ *require_majority *=") %}
          require_majority = true
          {% endif %}
          {% endfor %}
        dest: "{{ config_file }}"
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

    - name: Wait until the node has caught up
      ansible.builtin.command: basic-agent members --json --config {{ config_file }}
      register: members
      changed_when: false
      until: >-
        members.rc == 0 and
        inventory_hostname in (members.stdout | from_json).members | selectattr("state", "eq", "active") | map(attribute="id")
      retries: 60
      delay: 2

    # If the app runs only on the writer, a standby's stays stopped.
    - name: Wait until its app serves, or that of the writer
      ansible.builtin.command: basic-agent apps --json --config {{ config_file }}
      register: apps
      changed_when: false
      until: >-
        apps.rc == 0 and
        (inventory_hostname in (apps.stdout | from_json).nodes | selectattr("serving") | map(attribute="node") or
         inventory_hostname in (apps.stdout | from_json).nodes | selectattr("state", "eq", "stopped") | map(attribute="node") and
         (apps.stdout | from_json).nodes | selectattr("serving") | list | length > 0)
      retries: 60
      delay: 2

  handlers:
    - name: Restart the agent
      ansible.builtin.systemd:
        name: basic-agent
        state: restarted
