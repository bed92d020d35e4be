package main

import (
	"os/user"
	"strconv"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
)

// tapFlags adds the flags for a virtual machine.
func tapFlags(fs *pflag.FlagSet, t *overlay.Tap) {
	trimmedFlag(fs, &t.Name, "tap", "name",
		"attach a virtual machine: create a tap device with this name for its NIC", nonEmpty)
	trimmedFlag(fs, &t.User, "tap-user", "name|id",
		"user who may open the tap device, in addition to root", parseUser)
	fs.BoolVar(&t.SingleQueue, "tap-single-queue", false,
		"create a single-queue tap device, for a hypervisor that does not use multiqueue")
}

func parseUser(option, s string) (uint32, error) {
	number := s
	if u, err := user.Lookup(s); err == nil {
		number = u.Uid
	}

	id, err := strconv.ParseUint(number, 10, 32)
	if err != nil {
		return 0, overlay.Errorf(overlay.Invalid, "invalid %s %q: no such user; give a user name or a numeric ID",
			option, s)
	}
	return uint32(id), nil
}
