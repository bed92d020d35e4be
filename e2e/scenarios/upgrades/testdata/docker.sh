# Changes the container app for an archive. It runs on the worker n4, after worker.sh.

heddle endpoint update app --rate-out 20mbit # level 10
heddle endpoint update app --tag-add web # level 11
heddle attach --container app --network back # level 9
