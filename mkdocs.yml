site_name: patroni_clone
docs_dir: docs
theme:
  name: mkdocs
  highlightjs: false      # nothing is fetched from elsewhere
plugins: [search]
markdown_extensions: [tables, fenced_code, toc, admonition]
strict: true
validation:
  links: {not_found: warn, anchors: warn, absolute_links: warn}
  nav: {omitted_files: warn}
nav:
  - Home: index.md
  - Start here: start.md
  - Concepts: concepts.md
  - Frequent questions: faq.md
  - Set up:
      - The setup commands: setup.md
      - Installation and service: service.md
      - Configuration: configuration.md
      - Stores: dcs.md
      - Kubernetes: kubernetes.md
      - Connecting applications: applications.md
      - Replication modes: replication.md
      - Member roles: member-roles.md
      - Several data centres: sites.md
      - Standby clusters: standby-cluster.md
      - Security: security.md
      - Monitoring: monitoring.md
      - Replication slots: slots.md
      - PostgreSQL versions: postgresql.md
  - When something fails:
      - A leader that cannot write: unable.md
      - Guardian: guardian.md
      - Watchdog devices: watchdog.md
      - Failsafe mode: failsafe.md
      - Failover time: fast-failover.md
  - Runbooks:
      - Overview: operations/index.md
      - Planned work: operations/planned.md
      - Members: operations/members.md
      - Upgrades: operations/upgrade.md
      - Backup and restore: operations/backup.md
      - Adopt an existing server: operations/adopt.md
      - From and to Patroni: operations/migration.md
      - Outages of the cluster: operations/disasters.md
      - The store fails: operations/store.md
      - A disk is full: operations/full-disk.md
      - Troubleshooting by message: troubleshooting.md
  - Tools:
      - patronictl: patronictl.md
      - Explain, journal, recordings: explain.md
      - REST API: rest-api.md
      - Web page: ui.md
  - Reference:
      - Configuration keys: reference/configuration.md
      - Environment variables: reference/environment.md
      - REST endpoints: reference/rest.md
      - Commands: reference/commands.md
      - Setting up by hand: manual-setup.md
      - Python interface: python-api.md
  - Known limits: limits.md
  - Performance: performance.md
  - Inside:
      - Architecture: architecture.md
      - Scripted histories: histories.md
      - How to add: adding.md
      - Testing and contributing: testing.md
      - Tested versions and stores: tested.md
      - Dependencies: dependencies.md
