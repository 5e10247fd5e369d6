"""What the stages in ``noxfile.py`` share: options, set-up, counting and clean-up."""
