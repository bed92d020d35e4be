package main

import (
	"os/user"
	"strconv"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
)

// tapFlags adds the flags for a virtual machine.
func tapFlags(fs *pflag.FlagSet, t *overlay.Tap) {
	word(fs, &t.Name, "tap", "name",
		"the workload is a virtual machine: make this tap on the host for its card", nonEmpty)
	word(fs, &t.User, "tap-user", "name|id", "user who may open the tap, beside root", parseUser)
	fs.BoolVar(&t.SingleQueue, "tap-single-queue", false,
		"make the tap for a program that opens one queue, not several")
}

func parseUser(option, s string) (uint32, error) {
	number := s
	if u, err := user.Lookup(s); err == nil {
		number = u.Uid
	}
	id, err := strconv.ParseUint(number, 10, 32)
	if err != nil {
		return 0, overlay.Errorf(overlay.Invalid, "%s %q is no user here; give a name or a number",
			option, s)
	}
	return uint32(id), nil
}
