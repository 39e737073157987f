"""What the back ends for both versions of the etcd API share: settings, server selection and the watch cache."""
