//go:build linux

package unixhttp

import (
	"fmt"
	"os"
	"os/user"
	"strconv"

	"github.com/heddle-net/heddle/internal/localuser"
)

// noLoginUID is the login UID of a process that does not belong to a login session.
const noLoginUID = "4294967295"

// user returns the accounts of the calling process.
func (c caller) user() (u localuser.User) {
	if !c.known {
		return u
	}
	uid := strconv.FormatUint(uint64(c.uid), 10)
	u.Name = accountName(uid)

	// The kernel keeps the login UID across sudo and su.
	login, err := os.ReadFile(fmt.Sprintf("/proc/%d/loginuid", c.pid))
	if id := string(login); err == nil && id != uid && id != noLoginUID {
		u.Login = accountName(id)
	}
	return u
}

// accountName returns the name of the account with a numeric ID, or the ID if there is none.
func accountName(uid string) string {
	if account, err := user.LookupId(uid); err == nil {
		return account.Username
	}
	return uid
}
