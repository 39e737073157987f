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
  - Setup:
      - The setup commands: setup.md
      - Installation and service: service.md
      - Configuration: configuration.md
      - Choosing a DCS: dcs.md
      - Kubernetes: kubernetes.md
      - Connecting applications: applications.md
      - Replication modes: replication.md
      - Member roles: member-roles.md
      - Several data centers: sites.md
      - Citus: citus.md
      - Standby clusters: standby-cluster.md
      - Security: security.md
      - Monitoring: monitoring.md
      - Replication slots: slots.md
      - PostgreSQL versions: postgresql.md
  - Failure handling:
      - A primary that cannot write: unable.md
      - Guardian: guardian.md
      - Watchdog devices: watchdog.md
      - Failsafe mode: failsafe.md
      - Failover time: fast-failover.md
  - Runbooks:
      - Overview: operations/index.md
      - Planned maintenance: operations/planned.md
      - Members: operations/members.md
      - Upgrades: operations/upgrade.md
      - Major upgrades: operations/major-upgrade.md
      - Backup and restore: operations/backup.md
      - Adopt an existing server: operations/adopt.md
      - Migration from and to Patroni: operations/migration.md
      - Cluster outages: operations/disasters.md
      - DCS failures: operations/store.md
      - A disk is full: operations/full-disk.md
      - Troubleshooting by message: troubleshooting.md
  - Tools:
      - patronictl: patronictl.md
      - Explain: explain.md
      - Events and the decision log: events.md
      - REST API: rest-api.md
      - Web page: ui.md
  - Reference:
      - Configuration keys: reference/configuration.md
      - Environment variables: reference/environment.md
      - REST endpoints: reference/rest.md
      - Commands: reference/commands.md
      - DCS guarantees: dcs-guarantees.md
      - Setting up by hand: manual-setup.md
      - Python interface: python-api.md
  - Known limits: limits.md
  - Performance: performance.md
  - Development:
      - Architecture: architecture.md
      - Scripted histories: histories.md
      - Extending the code: adding.md
      - Testing and contributing: testing.md
      - Tested versions and platforms: tested.md
      - Dependencies: dependencies.md
