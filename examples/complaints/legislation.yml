- when: BillSigned
  then:
    - UpdateStatutes
    - AlertAgencies
    - ArchivePDF
