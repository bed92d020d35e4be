package main

import (
	"strconv"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
)

// multicastFlags holds the multicast flags of `network create` and `network update`.
type multicastFlags struct {
	fs     *pflag.FlagSet
	enable bool
	rate   int
}

func (f *multicastFlags) add(fs *pflag.FlagSet, help string) {
	f.fs = fs
	fs.BoolVar(&f.enable, "multicast", false, help)
	trimmedFlag(fs, &f.rate, "multicast-rate", "number",
		"multicast and broadcast packets per second that each workload may send to other nodes (default "+
			strconv.Itoa(overlay.DefaultMulticastRate)+")",
		overlay.ParseMulticastRate)
}

// update returns the change that the flags request.
func (f *multicastFlags) update() overlay.MulticastUpdate {
	u := overlay.MulticastUpdate{Rate: f.rate}
	if f.fs.Changed("multicast") {
		u.Enable = &f.enable
	}
	return u
}
