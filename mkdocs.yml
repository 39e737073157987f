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
# The contributor guide is linked from CONTRIBUTING.md.
not_in_nav: |
  /development/
nav:
  - Home: index.md
  - Start here: start.md
  - Move an existing server: existing-server.md
  - Concepts: concepts.md
  - Setup:
      - Installation: install.md
      - Setting up by hand: manual-setup.md
      - Securing by hand: manual-security.md
      - Configuration: configuration.md
      - The DCS: dcs.md
      - Failover: failover.md
      - Fencing: fencing.md
      - Replication: replication.md
      - A warm cache: warm-cache.md
      - Connecting applications: applications.md
      - Security: security.md
      - Your company's rules: company.md
      - Several data centers: sites.md
      - Kubernetes: kubernetes.md
      - Citus: citus.md
      - Migration from and to Patroni: migration.md
  - Operation:
      - Incidents: incidents.md
      - Monitoring: monitoring.md
      - Maintenance: maintenance.md
      - Backup and restore: backup.md
      - Major upgrades: major-upgrade.md
      - Clusters without setup: manual-maintenance.md
      - Move back to the former server: move-back.md
      - Uninstalling: uninstall.md
  - Limits:
      - Known limits: limits.md
      - Tested versions and platforms: tested.md
      - Performance: performance.md
  - Reference:
      - Troubleshooting: reference/messages.md
      - Differences from Patroni: reference/differences.md
      - Rare limits: reference/limits.md
      - Rare tasks:
          - Rare tasks with setup: reference/setup.md
          - Recovering the DCS by hand: reference/dcs-recovery.md
          - Your own poolers and proxies: reference/proxies.md
      - Settings:
          - The file cluster.yml: reference/cluster-file.md
          - Configuration keys: reference/configuration.md
          - Environment variables: reference/environment.md
          - Reading and validating the configuration: reference/validation.md
      - Interfaces:
          - Commands: reference/commands.md
          - Using patronictl: reference/patronictl.md
          - Status, events and the web page: reference/reports.md
          - Findings: reference/findings.md
          - REST endpoints: reference/rest.md
          - Using the REST API: reference/rest-details.md
          - Metrics: reference/metrics.md
          - Connection poolers: reference/poolers.md
          - Barman and WAL-E: reference/backup-programs.md
          - Python interface: reference/python-api.md
      - Behavior:
          - Failover rules: reference/failover.md
          - Waits for a primary: reference/waits.md
          - Replication rules: reference/replication.md
          - Rules for sites and standby clusters: reference/sites.md
          - How the daemon manages PostgreSQL: reference/postgresql.md
          - Backups and restores: reference/backup.md
          - Backups with other tools: reference/other-backup-tools.md
          - Cloning and restore methods: reference/cloning.md
          - What scripts receive: reference/scripts.md
          - Major upgrades: reference/upgrades.md
      - Deployment:
          - Details of the installation: reference/installation.md
          - Files beside the data directory: reference/data-directory.md
          - DCS guarantees and details: reference/dcs.md
          - Kubernetes manifests: reference/kubernetes.md
          - Citus settings and commands: reference/citus.md
