package main

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/overlay/dns/resolvmount"
)

// mountResolvConf gives the calling thread and its children the resolv.conf of the network
// namespace at a path. It does nothing if the namespace has none.
func mountResolvConf(namespace string) error {
	name := filepath.Base(namespace)
	if namespace != netns.Run.Path(name) {
		return nil
	}
	if _, err := os.Stat(resolvmount.File(name)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return resolvmount.Enter(name)
}
