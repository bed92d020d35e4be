package hostinfo

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Offload is the state of one offload feature of a device.
type Offload struct {
	On    bool
	Fixed bool // cannot be changed
}

// Constants of linux/ethtool.h that package unix lacks.
const (
	featureStringSet = 4  // ETH_SS_FEATURES
	featureNameSize  = 32 // ETH_GSTRING_LEN
)

// Offloads returns the offload features of a host device by their ethtool(8) names.
func (h *Host) Offloads(link string) (offloads map[string]Offload, err error) {
	err = h.resolver.Do(datapath.NS{}, func() error {
		names, err := featureNames(link)
		if err != nil {
			return err
		}
		offloads, err = featureStates(link, names)
		return err
	})
	return offloads, err
}

// featureStates returns the state of each feature of a device, given the names of all.
func featureStates(link string, names []string) (map[string]Offload, error) {
	// A struct ethtool_gfeatures has the command, a count, and a block of four bitmaps for every 32
	// features.
	const headerSize, blockSize, featuresPerBlock = 8, 16, 32
	const availableAt, activeAt, neverChangedAt = 0, 8, 12

	blocks := (len(names) + featuresPerBlock - 1) / featuresPerBlock
	command := make([]byte, headerSize+blocks*blockSize)
	binary.NativeEndian.PutUint32(command, unix.ETHTOOL_GFEATURES)
	binary.NativeEndian.PutUint32(command[4:], uint32(blocks))
	if err := rtnl.Ethtool(link, command); err != nil {
		return nil, err
	}

	offloads := map[string]Offload{}
	for i, name := range names {
		block := command[headerSize+i/featuresPerBlock*blockSize:]
		isSet := func(bitmapAt int) bool { return netlink.U32(block[bitmapAt:])&(1<<(i%featuresPerBlock)) != 0 }
		offloads[name] = Offload{On: isSet(activeAt), Fixed: !isSet(availableAt) || isSet(neverChangedAt)}
	}
	return offloads, nil
}

func featureNames(link string) ([]string, error) {
	count, err := featureCount(link)
	if err != nil {
		return nil, err
	}

	const headerSize = 12 // of struct ethtool_gstrings: the command, the string set and the count
	command := make([]byte, headerSize+count*featureNameSize)
	binary.NativeEndian.PutUint32(command, unix.ETHTOOL_GSTRINGS)
	binary.NativeEndian.PutUint32(command[4:], featureStringSet)
	binary.NativeEndian.PutUint32(command[8:], uint32(count))
	if err := rtnl.Ethtool(link, command); err != nil {
		return nil, err
	}

	names := make([]string, count)
	for i := range names {
		names[i] = netlink.Text(command[headerSize+i*featureNameSize:][:featureNameSize])
	}
	return names, nil
}

func featureCount(link string) (int, error) {
	const setMaskAt, countAt = 8, 16 // in struct ethtool_sset_info
	command := make([]byte, countAt+4)
	binary.NativeEndian.PutUint32(command, unix.ETHTOOL_GSSET_INFO)
	binary.NativeEndian.PutUint64(command[setMaskAt:], 1<<featureStringSet)

	err := rtnl.Ethtool(link, command)
	return int(netlink.U32(command[countAt:])), err
}
