# Installs or upgrades the hosts of the group basic_agent, one at a time, and halts at the first failure.
#   basic_agent_package   the .deb on the control machine
#   basic_agent_secret    at least 32 random characters; keep it in Ansible Vault
#   basic_agent_address   per host: the IPv4 address at which the other nodes reach it
#   basic_agent_settings  further TOML tables, such as [app], [database] and [proxy]
# A host that already has a database keeps its topology, and a new one gets "primary". With that, SQLite needs [app]
# command or unit, and a database server needs [database] data_dir and password_file. The manual's deployment.md has more.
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
    server_key: '(?m)^ *data_dir *='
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

    # The agent starts a database server as the owner of its data. A host that has one already keeps its unit as it is.
    - name: Let the agent run a database server
      when: own_database is search(server_key) and former_database is not search(server_key)
      block:
        - name: Create the directory of the unit's drop-ins
          ansible.builtin.file:
            path: /etc/systemd/system/basic-agent.service.d
            state: directory
            mode: "0755"

        - name: Install the drop-in
          ansible.builtin.copy:
            src: /usr/share/basic-agent/primary.conf
            remote_src: true
            dest: /etc/systemd/system/basic-agent.service.d/primary.conf
            mode: "0644"

        - name: Load the drop-in
          ansible.builtin.systemd:
            daemon_reload: true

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

          {% for line in own_settings.splitlines() %}
          {{ line }}
          {% if line.strip().startswith("[database]") and own_database is not search("(?m)^ *topology *=") %}
          topology = "{{ topology }}"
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

    # An active node may still be copying. The next host may be the writer, which needs a successor that is in sync.
    - name: Wait until its database is in sync
      ansible.builtin.command: basic-agent database status --json --config {{ config_file }}
      register: database
      changed_when: false
      when: "'url' in own_database"
      until: >-
        database.rc in [0, 1] and database.stdout != "" and
        ((database.stdout | from_json).mode != "primary" or
         inventory_hostname in (database.stdout | from_json).nodes | selectattr("caught_up") | map(attribute="node"))
      failed_when: database.rc not in [0, 1]
      retries: 900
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
