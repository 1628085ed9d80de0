//! The balancer against a model cluster.
