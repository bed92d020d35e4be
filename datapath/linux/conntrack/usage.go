package conntrack

import (
	"errors"
	"strconv"

	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// Usage returns the number of entries in the calling thread's namespace, and the limit, where 0 means none.
func Usage() (entries, limit int, err error) {
	entries, countErr := readNumber("net/netfilter/nf_conntrack_count")
	limit, limitErr := readNumber("net/netfilter/nf_conntrack_max")
	return entries, limit, errors.Join(countErr, limitErr)
}

func readNumber(setting string) (int, error) {
	value, err := sysctl.Read(setting)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(value)
}
