// Package daemon joins all parts of heddle into the process that runs on every node. It is one
// thing because each part needs those before it at the start, and all end in the reverse order.
package daemon

import "github.com/heddle-net/heddle/internal/daemon/config"

// Config is what a daemon is told.
type Config = config.Config
