"""Code that all parts of TideFS share: values, messages, the RPC protocol, and the ports."""
