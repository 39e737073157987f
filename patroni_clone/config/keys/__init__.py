"""The tables of configuration keys, one file per topic. `schema` combines them."""
