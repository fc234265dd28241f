# Features that deploy/ refers to but that do not exist yet. As soon as one exists, the suite fails
# until its line is removed.
flags: []
files: []
