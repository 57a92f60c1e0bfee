"""`python -m ottla`, for environments whose scripts are not on the PATH."""

from ottla.cli.entry import main

if __name__ == "__main__":
    main()
